// Package program is a user's program, which the tests build with this tree and with the baseline. So it may use only
// the stable API that both have.
//
// Its handlers print a [Line] for all that they do. The frozen sets contain such lines, and the tests continue their
// groups. So do not change what an existing command does with a partition, or what it prints.
package program

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/etcdstore/etcdenv"
)

// program is the configuration of a process. Package etcdenv reads the rest from the environment.
type program struct {
	etcd  *clientv3.Client
	group tenure.Group

	list     string
	gate     string
	count    int
	isFaulty bool
	postgres string
	grace    time.Duration
}

// Main runs "COMMAND GROUP [FLAG...]" until SIGTERM, and returns the exit status.
func Main(args []string) int {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()

	// A job reports that it was stopped before its end.
	if err := run(ctx, args); err != nil && !errors.Is(err, context.Canceled) {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}

	return 0
}

func run(ctx context.Context, args []string) (err error) {
	var p program
	commands := map[string]func(context.Context) error{
		"tenants": p.runTenants, "consumer": p.runConsumer, "job": p.runJob, "lock": p.holdLock, "store": p.useStore,
	}
	if len(args) < 2 || commands[args[0]] == nil {
		return fmt.Errorf("the arguments are %q, want a command and a group", args)
	}

	flags := flag.NewFlagSet(args[0], flag.ContinueOnError)
	flags.StringVar(&p.list, "list", "", "the `file` that lists the tenants")
	flags.StringVar(&p.gate, "gate", "", "the `file` with the number of parts that may go beyond their first step")
	flags.IntVar(&p.count, "count", 0, "the number of a job's parts, or of each partition's events")
	flags.BoolVar(&p.isFaulty, "faulty", false, "fail at certain events or parts")
	flags.StringVar(&p.postgres, "postgres", "", "the `URL` of a database in which to apply all effects exactly once")
	flags.DurationVar(&p.grace, "grace", 0, "the member's grace")
	if err := flags.Parse(args[2:]); err != nil {
		return err
	}

	if p.group, err = tenure.ParseGroup(args[1]); err != nil {
		return err
	}

	if p.etcd, err = etcdenv.Connect(ctx, nil); err != nil {
		return err
	}
	defer p.etcd.Close() //nolint:errcheck // The process exits.

	return commands[args[0]](ctx)
}

// options returns short intervals, so that the tests need not wait.
func (p *program) options() balancer.Options {
	return balancer.Options{
		CheckpointInterval: 500 * time.Millisecond,
		SourceInterval:     250 * time.Millisecond,
		Grace:              p.grace,
	}
}

// at returns a position with both a sequence number and an offset.
func at(n int64) tenure.Position { return tenure.At(n).WithOffset(fmt.Sprint("o:", n)) }
