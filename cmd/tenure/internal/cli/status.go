package main

import (
	"context"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/spf13/pflag"

	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/cmd/tenure/internal/status"
	"github.com/tenure-go/tenure/internal/validate"
)

// statusFlags are the flags of commands that serve metrics and probes.
type statusFlags struct {
	metricsAddr  string
	allowedHosts []string
}

func (f *statusFlags) define(flags *pflag.FlagSet, address, usage string) {
	flags.StringVar(&f.metricsAddr, "metrics-addr", address, usage)
	flags.Var(&listValue{all: &f.allowedHosts}, "allowed-hosts",
		"additional host `names` that clients use to reach --metrics-addr, such as an ingress's, separated by commas "+
			"(always allowed: IP addresses, localhost, this machine's name, and NAME.NAMESPACE.svc in a cluster)")
}

func (f *statusFlags) check(p *problems) {
	for _, host := range f.allowedHosts {
		p.wantf(validate.IsHostPattern(host),
			"--allowed-hosts must be host names without a port, such as tenure.example.com, not %q", host)
	}

	if f.metricsAddr == "" {
		p.only("for --metrics-addr", "allowed-hosts")
	}
}

// serveStatus serves metrics and probes. It returns nil if the address is empty.
func (a *app) serveStatus(f statusFlags) (*status.Server, error) {
	if f.metricsAddr == "" {
		return nil, nil //nolint:nilnil // A nil server is valid.
	}

	server, err := status.Listen(f.metricsAddr, f.allowedHosts, &a.authFailures, a.log.Named("status"))
	if err != nil {
		return nil, &problem.Error{Kind: problem.Usage, What: "--metrics-addr", Err: err,
			Do: advice.Text("Use a free local address, such as localhost:9090, or :9090 for all interfaces.")}
	}

	return server, nil
}

// runnable is a balancer.Member, a consumer or a job.
type runnable interface {
	Run(ctx context.Context) error
	Ready() error
	Alive(ctx context.Context) error
	Metrics() prometheus.Collector
}

// memberStatus returns the source for a member's status server.
func memberStatus(member runnable) status.Source {
	return status.Source{Metrics: member.Metrics(), Alive: member.Alive, Ready: member.Ready}
}
