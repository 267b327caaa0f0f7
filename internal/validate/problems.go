// Package validate checks the arguments of a call before anything is sent, and reports all problems together. Each is a
// [tenure.ArgumentError] that names the field, the value and what would be right.
package validate

import (
	"errors"
	"fmt"
	"strconv"
	"time"
	"unicode/utf8"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
)

// Problems collects the validation errors for the arguments of one call, as [tenure.ArgumentError]s.
type Problems struct {
	path      string // the current argument
	isElement bool   // the problems refer to the argument's element with this index
	index     int

	all []error
}

// Group returns new Problems, starting with any in the group's names.
func Group(g tenure.Group) *Problems {
	p := new(Problems).At("group")
	p.Group(g)
	return p
}

// Err returns the problems joined, or nil if there are none.
func (p *Problems) Err() error { return errors.Join(p.all...) }

// At makes subsequent problems refer to the given argument.
func (p *Problems) At(path string) *Problems {
	p.path = path
	p.isElement = false
	return p
}

// Element makes subsequent problems refer to an element of the given argument.
func (p *Problems) Element(path string, i int) *Problems {
	p.path = path
	p.isElement = true
	p.index = i
	return p
}

// Add adds a problem with a field of the current argument, or with the argument itself if field is empty.
func (p *Problems) Add(field, value, want string) {
	path := p.path
	if p.isElement {
		path += "[" + strconv.Itoa(p.index) + "]"
	}

	if field != "" {
		path += "." + field
	}

	p.all = append(p.all, &tenure.ArgumentError{Field: path, Value: value, Want: want})
}

// Check adds a problem with a field, or with the argument itself, unless ok is true.
func (p *Problems) Check(ok bool, field string, value any, want string) {
	if !ok {
		p.Add(field, fmt.Sprint(value), want)
	}
}

// Client rejects an etcd client without a gRPC connection, such as the in-process client of an embedded etcd. Keepers
// grant and renew their leases on that connection, and not through the client's own methods.
func (p *Problems) Client(client *clientv3.Client) {
	const want = "a client from clientv3.New or etcdenv.Connect; for an embedded etcd, connect to one of its " +
		"ListenClientUrls instead of calling v3client.New"

	switch {
	case client == nil:
		p.Add("", "nil", want)
	case client.ActiveConnection() == nil:
		p.Add("", "a client without a connection", want)
	}
}

// LeaseTTL rejects TTLs that etcd cannot grant. Zero selects the default.
func (p *Problems) LeaseTTL(field string, ttl time.Duration) {
	p.Check(ttl >= 0 && ttl%time.Second == 0, field, ttl, "whole seconds, at least 1s, or 0 for the default")
}

// Text rejects strings that are not valid UTF-8, because JSON cannot represent them.
//
// If an encoder replaced the invalid bytes with U+FFFD, two different owner IDs could become equal.
func (p *Problems) Text(field, value string) {
	if !utf8.ValidString(value) {
		p.Add(field, value, "valid UTF-8")
	}
}

// Name rejects strings that cannot be a segment of a key.
func (p *Problems) Name(field, value string) {
	if value == "" {
		p.Add(field, value, "a non-empty string")
	}

	p.Text(field, value)
}

// Names rejects slices of names that have an invalid element.
func (p *Problems) Names(path, field string, names []string) {
	for i, name := range names {
		p.Element(path, i).Name(field, name)
	}
}

// Group rejects groups with an invalid name.
func (p *Problems) Group(g tenure.Group) {
	p.Name("Namespace", g.Namespace)
	p.Name("Stream", g.Stream)
	p.Name("Name", g.Name)
}
