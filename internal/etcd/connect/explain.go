package connect

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/shell"
	"github.com/tenure-go/tenure/internal/trim"
)

// explain returns an [Error] with the reason that Open failed. If etcd did not respond, err is just a timeout, so
// explain probes the endpoints to find the reason.
func (c *Connection) explain(ctx context.Context, err error) error {
	if known, ok := errors.AsType[*Error](err); ok {
		return known
	}

	reasons, rejected := c.diagnose(ctx, err, c.settings.Endpoints)
	if rejected != nil {
		return rejected
	}

	// With a silent endpoint, the dial timeout can end before warnIfSlow has its diagnosis.
	if c.settings.Wait && ctx.Err() == nil {
		c.warn(reasons, nil)
	}

	return c.settings.problem(tenure.ErrUnreachable,
		fmt.Sprintf("etcd cannot be reached (tried for %v): %s", c.settings.DialTimeout, strings.Join(reasons, "; ")),
		"Check --endpoints, the network, the disks, and that etcd runs and has a leader: etcdctl endpoint status --cluster")
}

// diagnose returns a problem if etcd rejects this client, either in its response or because of the TLS settings.
// Otherwise it returns the state of each endpoint.
func (c *Connection) diagnose(ctx context.Context, err error, endpoints []string) (reasons []string, rejected error) {
	if rejected := c.settings.Rejection(err); rejected != nil {
		return nil, rejected
	}

	// Each silent endpoint takes seconds, and those must not add up.
	reasons = make([]string, len(endpoints))
	fixes := make([]string, len(endpoints))

	var probes sync.WaitGroup
	for i, endpoint := range endpoints {
		probes.Go(func() { reasons[i], fixes[i] = c.probe(ctx, endpoint) })
	}

	probes.Wait()

	for i, do := range fixes {
		if do != "" {
			return nil, c.settings.problem(tenure.ErrPermissionDenied, reasons[i], do)
		}
	}

	return reasons, nil
}

// Rejection returns a problem if err means that etcd rejects the user, password or permissions, and nil otherwise.
func (s Settings) Rejection(err error) error {
	denied := func(what, do string) error { return s.problem(tenure.ErrPermissionDenied, what, do) }
	switch {
	case errors.Is(err, rpctypes.ErrAuthFailed):
		what := fmt.Sprintf("etcd does not accept the password of user %q, or has no such user", RedactUser(s.User))
		if password, _ := s.password(); !trim.IsClean(password) {
			what += " (the password begins or ends with a space or a quotation mark)"
		}

		if s.PasswordFile != "" {
			return denied(what, "Check --user, and write the password into --password-file "+s.PasswordFile+".")
		}

		return denied(what,
			"Check --user and TENURE_PASSWORD (or --password-file). If one of these two is given, --user is only the name.")
	case errors.Is(err, rpctypes.ErrUserEmpty):
		return denied("this etcd requires a user",
			"Give a user with --user and its password in TENURE_PASSWORD or --password-file, or a client certificate "+
				"with --cert and --key.")
	case errors.Is(err, tenure.ErrPermissionDenied), errors.Is(err, rpctypes.ErrPermissionDenied):
		user := fmt.Sprintf("user %q", RedactUser(s.User))
		if s.User == "" {
			user = "the user of the client certificate"
		}

		// etcd's own error names neither the user nor the keys.
		return denied(fmt.Sprintf("etcd denies %s permission to read and write %s/", user, s.Prefix),
			"Read access is enough for a monitor, and for read-only users. Otherwise, as root:\n    "+
				"etcdctl role grant-permission ROLE readwrite --prefix=true "+shell.Quote(s.Prefix+"/"))
	}

	return nil
}
