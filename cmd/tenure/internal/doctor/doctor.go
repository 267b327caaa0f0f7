package doctor

import (
	"context"
	"crypto/x509"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/internal/groups"
)

// Config specifies the etcd to examine and the settings of its fleets.
type Config struct {
	Client  *clientv3.Client
	Store   *groups.Store
	Prefix  string // key prefix, without a trailing slash
	User    string // etcd user; "" without a password
	Private bool   // only this user can connect to the etcd

	// Endpoints are the configured endpoints. Client has dropped those that lead to another cluster.
	Endpoints []string

	// Certificate is the client certificate of Client, or nil if it has none.
	Certificate *x509.Certificate

	// TTL is the TTL of the fleet's leases, or 0 for the default.
	TTL time.Duration

	// Stale is how long a handler may go without a checkpoint while others write theirs.
	Stale time.Duration

	// Etcd is the state of etcd.
	Etcd inspect.Etcd
}

// examination collects the findings of one [Examine].
type examination struct {
	Config

	findings []inspect.Finding
}

// Examine examines etcd and then each group.
func Examine(ctx context.Context, config Config) []inspect.Finding {
	e := &examination{Config: config}
	if blocked := config.Etcd.Blocked; blocked != nil {
		e.advise(inspect.Problem, "etcd", blocked.What, blocked.Steps()...)
	}

	e.nodes(ctx)
	e.latency(ctx)
	e.renewals(ctx)
	e.transactions(ctx)

	if !e.Private {
		e.compaction(ctx)
		e.authentication(ctx)
	}

	e.certificate(time.Now())
	e.permissions()
	e.groups(ctx)

	return e.findings
}

// report adds a finding whose advice, if any, has no command.
func (e *examination) report(severity inspect.Severity, about, what, do string) {
	e.advise(severity, about, what, inspect.Say(do)...)
}

// advise adds a finding.
func (e *examination) advise(severity inspect.Severity, about, what string, do ...advice.Advice) {
	e.findings = append(e.findings, inspect.Finding{Severity: severity, About: about, What: what, Do: do})
}
