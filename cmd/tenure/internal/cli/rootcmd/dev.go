package rootcmd

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/version"

	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/cli"
	"github.com/tenure-go/tenure/cmd/tenure/internal/devetcd"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/internal/timelimit"
)

const devHelp = `Run a development etcd on this machine until you press Ctrl-C. Programs connect to it with an etcd
client at localhost:2379. It has no authentication. The JSON gateway is disabled, so that websites
open in your browser cannot use it. Only this machine can reach it unless you change --listen.

All commands with --dev share this etcd, whether or not "tenure dev" is running. Its data is stored
in --dev-dir. To start over, delete that directory.`

func devCommand(a *cli.App) *cobra.Command {
	var listen string
	command := &cobra.Command{
		Use: "dev", Short: "Run a development etcd until you press Ctrl-C", Long: devHelp,
		Example: "  tenure dev\n  tenure dev --listen localhost:12379",
		RunE: func(command *cobra.Command, _ []string) error {
			if a.IsOnCommandLine("endpoints") {
				return problem.Misuse("tenure dev starts its own etcd and does not use --endpoints",
					"Omit it. To choose the address of the etcd, use --listen.")
			}

			return runDev(command.Context(), a, listen)
		},
	}

	command.Flags().StringVar(&listen, "listen", "localhost:2379", "serve etcd on this `address`, HOST:PORT")
	return command
}

func runDev(ctx context.Context, a *cli.App, listen string) error {
	if err := a.PrepareDev(); err != nil {
		return err
	}

	_, port, err := net.SplitHostPort(listen)
	if err != nil || port == "" {
		return problem.Misuse(fmt.Sprintf("--listen must be an address with a port, not %q", listen),
			"Omit it for localhost:2379.")
	}

	listener, err := (&net.ListenConfig{}).Listen(ctx, "tcp", listen)
	if err != nil {
		return &problem.Error{Kind: problem.Usage, What: "etcd cannot listen on " + listen, Err: err,
			Do: advice.Text("If etcd is already running there, use it with --endpoints " + listen +
				". Otherwise choose another address with --listen.")}
	}

	etcd, err := devetcd.Open(ctx, a.Etcd.DevDir, a.Etcd.DevCommand, a.Log)
	if err != nil {
		return errors.Join(err, listener.Close())
	}

	// If standard output is blocked, we would never start to forward connections. etcd works without the message.
	ready := fmt.Sprintf(devReady, version.Version, listen, a.Etcd.DevDir)
	timelimit.NewCalls(time.Second, nil).Do(func() { _, _ = fmt.Fprint(a.Stdout, ready) })
	return errors.Join(etcd.Forward(ctx, listener), etcd.Close())
}

// devReady is printed once etcd is ready.
const devReady = `etcd %[1]s is ready at %[2]s. Press Ctrl-C to stop it. In another terminal:

  export TENURE_ENDPOINTS=%[2]s
  tenure run --group orders/billing --partitions 4 -- sleep 600
  tenure top

A Go program connects with clientv3.Config{Endpoints: []string{"%[2]s"}}.
Data is stored in %[3]s. To start over, delete that directory.
`

// devEtcdCommand returns the hidden command that --dev starts as a separate process.
func devEtcdCommand(a *cli.App) *cobra.Command {
	command := &cobra.Command{
		Use:    cli.DevEtcdName,
		Short:  "Run the etcd of --dev until its last client has disconnected",
		Hidden: true,
		RunE: func(command *cobra.Command, args []string) error {
			err := devetcd.Serve(command.Context(), args[0], a.DevLinger)
			if errors.Is(err, devetcd.ErrInUse) {
				// Another command won the race to start etcd.
				return nil
			}

			return err
		},
	}

	return a.Takes(command, cli.PathArgument("DIR"))
}
