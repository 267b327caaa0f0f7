package job_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"strings"
	"sync/atomic"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer/job"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// A process gives up after three failed calls, instead of failing every part.
func Example_stopAfterFailures() {
	etcd, err := clientv3.New(clientv3.Config{Endpoints: etcdtest.Shared()}) // in a program: the addresses of your etcd
	if err != nil {
		log.Panic(err)
	}
	defer func() { _ = etcd.Close() }()

	ctx, stop := context.WithCancelCause(context.Background())
	defer stop(nil)

	broken := func(context.Context, job.Part) error { return tenure.Permanent(errors.New("no template")) }
	parts := balancer.Fixed(strings.Split("abcdefghijklmnopqrstuvwxyz", "")...)
	options := &job.Options{Capacity: 1}

	j, err := job.New(etcd, tenure.NewGroup("letters", "2026-05"), parts, stoppingAfter(3, stop, broken), options)
	if err != nil {
		log.Panic(err)
	}

	fmt.Println(errors.Is(j.Run(ctx), errTooManyFailures))
	// Output: true
}

var errTooManyFailures = errors.New("too many calls have failed")

func stoppingAfter(limit int64, stop context.CancelCauseFunc, work func(context.Context, job.Part) error) job.Handler {
	var failures atomic.Int64

	return job.Whole(func(ctx context.Context, part job.Part) error {
		err := work(ctx, part)
		if err != nil && failures.Add(1) == limit {
			stop(errTooManyFailures)
		}

		return err
	})
}
