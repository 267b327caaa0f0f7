package main

import (
	"context"
	"crypto/tls"
	"net"

	"github.com/spf13/cobra"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure/cmd/tenure/internal/auth"
	"github.com/tenure-go/tenure/cmd/tenure/internal/background"
	"github.com/tenure-go/tenure/cmd/tenure/internal/hubconn"
	"github.com/tenure-go/tenure/cmd/tenure/internal/monitor"
	"github.com/tenure-go/tenure/cmd/tenure/internal/status"
	"github.com/tenure-go/tenure/internal/groups"
)

const monitorHelp = `Monitor all groups under the prefix, without joining any of them. The command serves:

  /          a live page with members, owners, lag and moves
  /metrics   Prometheus metrics: each group's partitions, owners, members, lag and checkpoint age,
             and when etcd will reach its quota. Alerts work even if a group has no members
  /replicas  how many replicas a group needs for its lag, for KEDA and other autoscalers

One monitor per etcd cluster is enough. It opens one watch, and needs read access to the prefix.

The monitor queries each event hub for lag at most every 30 seconds. It looks for the hub's
connection string in EVENTHUB_CONNECTION_STRING and in the files in --connection-string-dir. With
--azure-identity, it uses this machine's Azure identity for the remaining hubs.

For an autoscaler, /replicas?group=NAMESPACE/HUB/GROUP&lagPerReplica=1000 returns {"replicas":2.5}.
Add &loadPerReplica=12000 to also require one replica per 12,000 events a minute. If the number is
unknown, the response status is 503.

Anyone who can connect can read the page, the metrics and the replica counts, but not the errors and
last output of failing handlers, which may be confidential. Operators see these after logging in on
the page with a token (--token-file) or a client certificate (--client-ca). --public-errors shows
them to everyone. Authentication requires TLS unless the address is a loopback address.

With --allow-changes, operators can also drain members, and pause, pin and release partitions. The
monitor records the operator's name with each change.`

const monitorExamples = `  # Show all groups at http://localhost:9090
  tenure monitor --endpoints localhost:2379

  # In a cluster, with lag and for KEDA
  tenure monitor --metrics-addr :9090 --connection-string-dir /etc/tenure/hubs`

// monitorFlags are the flags of "tenure monitor".
type monitorFlags struct {
	statusFlags

	secrets      monitor.Secrets
	allowChanges bool
	files        auth.Files
}

func (a *app) monitorCommand() *cobra.Command {
	var f monitorFlags
	command := &cobra.Command{
		Use: "monitor", Short: "Serve a web page, metrics and autoscaling data for all groups", Long: monitorHelp,
		Example: monitorExamples,
		RunE: func(command *cobra.Command, _ []string) error {
			return a.monitor(command.Context(), f, command.Flags().Changed)
		},
	}

	flags := command.Flags()
	f.define(flags, "localhost:9090",
		"serve the page, /metrics, /replicas, /healthz and /readyz on this `address`")
	flags.StringVar(&f.secrets.Folder, "connection-string-dir", "",
		"`directory` with one Event Hubs connection string per file")
	flags.BoolVar(&f.secrets.Identity, "azure-identity", false,
		"use this machine's Azure identity for event hubs that have no connection string")
	flags.BoolVar(&f.allowChanges, "allow-changes", false,
		"allow authenticated operators to drain, pause, pin and release from the page")
	f.files.Define(flags, "")
	return command
}

// protect returns the TLS configuration and the authentication settings. Each is nil if it is not configured.
func (f *monitorFlags) protect(
	given func(flag string) bool, log *zap.Logger,
) (secure *tls.Config, logins *monitor.Logins, err error) {
	p := &problems{given: given}
	f.check(p)
	p.wantf(f.metricsAddr != "", "--metrics-addr must not be empty; omit it for localhost:9090")
	tokens := p.auth(f.files, log)

	hasLogins := f.files.Tokens != "" || f.files.ClientCA != ""
	p.wantf(!f.allowChanges || hasLogins, "--allow-changes needs authentication; set --token-file or --client-ca")
	p.wantf(!hasLogins || f.files.Cert != "" || isLoopback(f.metricsAddr),
		"authentication needs TLS on a non-loopback address; set --tls-cert and --tls-key, "+
			"or --metrics-addr localhost:9090")

	secure, err = f.files.TLS(tls.VerifyClientCertIfGiven, log)
	p.wantf(err == nil, "TLS cannot be used: %w", err)
	if hasLogins {
		logins = &monitor.Logins{Tokens: tokens, TLS: secure, Log: log.Named("logins")}
	}

	return secure, logins, p.err()
}

// isLoopback reports whether only this machine can reach an address.
func isLoopback(address string) bool {
	host, _, err := net.SplitHostPort(address)
	ip := net.ParseIP(host)
	isLoopbackIP := ip != nil && ip.IsLoopback()

	return err == nil && (host == "localhost" || isLoopbackIP)
}

func (a *app) monitor(ctx context.Context, f monitorFlags, given func(flag string) bool) (err error) {
	f.secrets.AuthFailures = &a.authFailures
	if f.secrets.Hub, err = hubconn.FindCredentials("", a.lookup.get, a.log); err != nil {
		return err
	}

	secure, logins, err := f.protect(given, a.log)
	if err != nil {
		return err
	}

	// Listen before connecting, so that probes get a response while the monitor waits for etcd.
	served, err := a.serveStatus(ctx, f.statusFlags, secure)
	if err != nil {
		return err
	}
	defer served.Close()

	return a.withReader(ctx, func(store *groups.Store) error {
		return unlessEnded(ctx, a.monitorGroups(ctx, f, served, logins, store))
	})
}

// monitorGroups follows all groups and serves them, until ctx is canceled.
func (a *app) monitorGroups(
	ctx context.Context, f monitorFlags, served *status.Server, logins *monitor.Logins, store *groups.Store,
) error {
	groups := monitor.NewGroups()
	if logins != nil || f.publicErrors {
		groups.KeepErrors()
	}

	pulse := a.newPulse(store)
	pulse.Log = a.log
	hubs := monitor.NewHubs(ctx, f.secrets, groups, a.log.Named("hubs"))
	defer hubs.Close()
	defer background.Start(ctx, pulse.Follow)()

	if f.secrets.Any() {
		hubs.Start()
	}

	page := monitor.Page{
		Groups: groups, Pulse: pulse, Hubs: hubs, Store: store, Read: parseGroup,
		Logins: logins, AllowChanges: f.allowChanges, PublicErrors: f.publicErrors,
	}

	// Metrics and the page would be wrong until all groups have been read, so they start only then.
	quota := &monitor.Quota{Store: store, Groups: groups, Log: a.log}
	stopQuota := func() {}
	defer func() { stopQuota() }()

	return groups.Follow(ctx, store, func() {
		stopQuota = background.Start(ctx, quota.Follow)
		served.SetSource(status.Source{
			Metrics: &monitor.Metrics{Groups: groups, Pulse: pulse, Hubs: hubs, Quota: quota},
			Ready:   pulse.Err, Page: page.Handler(),
		})

		a.log.Info("serving page", zap.String("url", served.URL()))
	})
}
