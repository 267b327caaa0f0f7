package etcdenv

import (
	"cmp"
	"net"
	"os"
	"strconv"
	"time"

	"github.com/tenure-go/tenure/internal/defaults"
	"github.com/tenure-go/tenure/internal/etcd/connect"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/trim"
	"github.com/tenure-go/tenure/internal/validate"
)

const (
	defaultEndpoint = "localhost:2379"

	// attemptTimeout limits each connection attempt when Connect has no overall timeout.
	attemptTimeout = 10 * time.Second

	// hidden replaces a value in errors. Endpoints can contain a password, and users sometimes pass a private key
	// instead of its path.
	hidden = "(not shown, it may be a secret)"
)

// environment reads variables by the names of the corresponding flags, and collects validation errors.
type environment struct {
	lookup   connect.Environment
	problems validate.Problems
}

// connection returns the settings of the connection, without the prefix.
func (e *environment) connection() connect.Settings {
	// Without an overall timeout, each attempt has its own, and they are repeated until etcd responds.
	timeout := e.duration("dial-timeout")
	s := connect.Settings{
		Endpoints:          connect.SplitList(cmp.Or(e.text("endpoints"), defaultEndpoint)),
		CACert:             e.file("cacert"),
		Cert:               e.file("cert"),
		Key:                e.file("key"),
		PasswordFile:       e.file("password-file"),
		InsecureSkipVerify: e.bool("insecure-skip-tls-verify"),
		DialTimeout:        cmp.Or(timeout, attemptTimeout),
		Wait:               timeout == 0,
		FromVariables:      true,
	}

	e.problems.At("TENURE_ENDPOINTS").Check(len(s.Endpoints) > 0, "", e.lookup.Get("TENURE_ENDPOINTS"), "HOST:PORT")

	// These bypass e.text, because a password may begin or end with a quotation mark, even as part of name:password.
	_, s.User = e.lookup.Find("user")
	s.FindPassword(e.lookup)
	return s
}

// deployment returns the defaults that the client carries.
func (e *environment) deployment() defaults.Deployment {
	prefix := e.text("prefix")
	keys, err := record.NewKeys(prefix)
	e.problems.Check(err == nil, "", prefix, "a prefix such as "+record.DefaultPrefix)

	ttl := e.duration("ttl")
	e.problems.Check(ttl%time.Second == 0, "", ttl, "whole seconds, such as 15s")

	// This removes the brackets around an IPv4 address, see [Settings].Address.
	address := e.text("address")
	if host, port, err := net.SplitHostPort(address); err == nil && net.ParseIP(host) != nil {
		address = net.JoinHostPort(host, port)
	}

	return defaults.Deployment{
		Prefix:       keys.Prefix,
		OwnerID:      e.text("owner-id"),
		Address:      address,
		LeaseTTL:     ttl,
		DrainTimeout: e.duration("drain-timeout"),
	}
}

// text returns a variable's value, or "" if it is unset or invalid. Subsequent problems refer to this variable.
func (e *environment) text(flag string) string {
	name, value := e.lookup.Find(flag)
	e.problems.At(name)

	// A shell strips quotation marks, but a manifest or an env file may not.
	if trim.HasQuotes(value) {
		e.problems.Add("", hidden, "a value without quotation marks around it")
		return ""
	}

	return value
}

func (e *environment) file(flag string) string {
	path := e.text(flag)
	if path != "" {
		// The error of Stat is not reported, because it would quote the value, which may be a private key.
		_, err := os.Stat(path)
		e.problems.Check(err == nil, "", hidden, "the path of an existing file")
	}

	return path
}

func (e *environment) duration(flag string) time.Duration {
	text := e.text(flag)

	// If the text is invalid, d is 0, which the check rejects.
	d, _ := time.ParseDuration(text)
	e.problems.Check(text == "" || d > 0, "", text, "a duration above 0, such as 15s")
	return max(d, 0)
}

func (e *environment) bool(flag string) bool {
	text := e.text(flag)
	value, err := strconv.ParseBool(cmp.Or(text, "false"))
	e.problems.Check(err == nil, "", text, "true or false")
	return value
}
