package cli

import (
	"github.com/spf13/pflag"

	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/cmd/tenure/internal/status"
	"github.com/tenure-go/tenure/internal/validate"
)

// StatusFlags are the flags of commands that serve metrics and probes.
type StatusFlags struct {
	// MetricsAddr is the address to listen on. If it is empty, nothing is served.
	MetricsAddr string

	allowedHosts []string
}

// Define adds the flags to a command. address and usage are the default and the help text of --metrics-addr.
func (f *StatusFlags) Define(flags *pflag.FlagSet, address, usage string) {
	flags.StringVar(&f.MetricsAddr, "metrics-addr", address, usage)
	flags.Var(&ListValue{All: &f.allowedHosts}, "allowed-hosts",
		"additional host `names` that clients use to reach --metrics-addr, such as an ingress's, separated by commas "+
			"(always allowed: IP addresses, localhost, this machine's name, and NAME.NAMESPACE.svc in a cluster)")
}

// Check adds the mistakes in the flags to p.
func (f *StatusFlags) Check(p *Problems) {
	for _, host := range f.allowedHosts {
		p.Wantf(validate.IsHostPattern(host),
			"--allowed-hosts must be host names without a port, such as tenure.example.com, not %q", host)
	}

	if f.MetricsAddr == "" {
		p.Only("for --metrics-addr", "allowed-hosts")
	}
}

// ServeStatus serves metrics and probes. It returns nil if the address is empty.
func (a *App) ServeStatus(f StatusFlags) (*status.Server, error) {
	if f.MetricsAddr == "" {
		return nil, nil //nolint:nilnil // A nil server is valid.
	}

	server, err := status.Listen(f.MetricsAddr, f.allowedHosts, &a.AuthFailures, a.Log.Named("status"))
	if err != nil {
		return nil, &problem.Error{Kind: problem.Usage, What: "--metrics-addr", Err: err,
			Do: advice.Text("Use a free local address, such as localhost:9090, or :9090 for all interfaces.")}
	}

	return server, nil
}
