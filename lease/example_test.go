package lease_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/lease"
)

func newClient() *clientv3.Client {
	client, err := clientv3.New(clientv3.Config{
		Endpoints:            etcdtest.Shared(), // in a program: the addresses of your etcd
		DialKeepAliveTime:    10 * time.Second,
		DialKeepAliveTimeout: 10 * time.Second,
		DialTimeout:          2 * time.Minute,
		DialOptions:          lease.DialOptions(),
		Logger:               zap.NewNop(),
	})
	if err != nil {
		log.Panic(err)
	}
	return client
}

// Two processes want to print labels. The second one gets the printer when the first one has finished.
func ExampleWithLock() {
	ctx, client := context.Background(), newClient()
	defer func() { _ = client.Close() }()

	printing, finish := make(chan struct{}), make(chan struct{})
	go func() {
		<-printing
		name, err := lease.Holder(ctx, client, "/example/printer")
		fmt.Println("printing:", name, err)
		fmt.Println(lease.WithLock(ctx, client, "/example/printer", func(context.Context, *lease.Lock) error {
			return nil
		}, &lease.LockOptions{MaxWait: 100 * time.Millisecond}))
		close(finish)
	}()
	err := lease.WithLock(ctx, client, "/example/printer", func(ctx context.Context, _ *lease.Lock) error {
		close(printing)
		select {
		case <-finish:
			return nil
		case <-ctx.Done(): // Another process may print soon.
			return context.Cause(ctx)
		}
	}, &lease.LockOptions{Holder: "first"})
	fmt.Println("first:", err)
	err = lease.WithLock(ctx, client, "/example/printer", func(context.Context, *lease.Lock) error {
		return errors.New("out of paper")
	}, &lease.LockOptions{Holder: "second"})
	fmt.Println("second:", err)

	// Output:
	// printing: first <nil>
	// lease: /example/printer not acquired: lock is held by "first"
	// first: <nil>
	// second: out of paper
}

// Several processes try to write the 9:00 report. They run the function one after another, so it checks whether the
// report is already written. The fence makes etcd reject the marker of a process that has lost the lock in the
// meantime.
func ExampleWithLock_once() {
	ctx, client := context.Background(), newClient()
	defer func() { _ = client.Close() }()

	write := func(ctx context.Context, lock *lease.Lock) error {
		const key, report = "/example/latest-report", "9:00"
		latest, err := client.Get(ctx, key)
		if err != nil || len(latest.Kvs) > 0 && string(latest.Kvs[0].Value) == report {
			return err
		}
		fmt.Println("writing the report of", report)
		_, err = client.Txn(ctx).If(lock.Fence()).Then(clientv3.OpPut(key, report)).Commit()
		return err
	}
	for range 3 {
		fmt.Println(lease.WithLock(ctx, client, "/example/reports", write, nil))
	}

	// Output:
	// writing the report of 9:00
	// <nil>
	// <nil>
	// <nil>
}

// A bank remembers the highest token that it has seen, and rejects payments with lower ones. A process that was paused
// therefore cannot pay once another one has paid with a newer token.
func ExampleLock_FencingToken() {
	ctx, client := context.Background(), newClient()
	defer func() { _ = client.Close() }()

	var highest int64 // in the bank's database
	pay := func(number int64) error {
		if number < highest {
			return errors.New("rejected: another process pays now")
		}
		highest = number
		return nil
	}
	var paused int64
	for range 2 {
		err := lease.WithLock(ctx, client, "/example/payments", func(_ context.Context, lock *lease.Lock) error {
			paused = cmp.Or(paused, lock.FencingToken())
			return pay(lock.FencingToken())
		}, nil)
		fmt.Println(err)
	}
	fmt.Println(pay(paused))

	// Output:
	// <nil>
	// <nil>
	// rejected: another process pays now
}

// One process of many writes reports until it is stopped. It campaigns again if it loses the lock.
func ExampleLead() {
	client := newClient()
	defer func() { _ = client.Close() }()
	ctx, stop := context.WithCancel(context.Background()) // in a program: signal.NotifyContext
	defer stop()

	err := lease.Lead(ctx, client, "/example/leader", func(ctx context.Context, _ *lease.Lock) error {
		for ctx.Err() == nil {
			fmt.Println("writing a report")
			stop() // SIGTERM arrives.
		}
		return nil
	}, nil)
	if err != nil {
		log.Panic(err)
	}

	// Output:
	// writing a report
}
