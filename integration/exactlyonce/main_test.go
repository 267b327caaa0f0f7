//go:build integration

// Package exactlyonce_test runs consumers that write to Postgres, injects faults into them, the database and their
// connections, and checks that each event is applied exactly once, in order for each key.
package exactlyonce_test

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/eventhubs"
	"github.com/tenure-go/tenure/consumer/exactlyonce"
	"github.com/tenure-go/tenure/consumer/job"
	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/integration/testkit/pgtest"
	"github.com/tenure-go/tenure/internal/retry"
)

// These environment variables make the test binary a consumer. rowsEnv is the number of rows of each part of the job.
// quotaEnv is the path of a file whose size limits them, so that the job lasts as long as the test.
const (
	hubEnv, etcdEnv, databaseEnv = "CONSUMER_HUB", "CONSUMER_ETCD", "CONSUMER_DATABASE"
	nameEnv, driverEnv, rowsEnv  = "CONSUMER_NAME", "CONSUMER_DRIVER", "CONSUMER_ROWS"
	quotaEnv                     = "CONSUMER_QUOTA"
)

func TestMain(m *testing.M) {
	if os.Getenv(hubEnv) != "" {
		if err := consume(); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		os.Exit(0)
	}
	if flag.Parse(); testing.Short() {
		return // All tests start processes.
	}
	status := m.Run()
	if err := pgtest.CloseShared(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		status = max(status, 1)
	}
	os.Exit(status)
}

// consume runs the consumer that the environment configures, until SIGTERM.
func consume() error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	config, err := pgxpool.ParseConfig(os.Getenv(databaseEnv))
	if err != nil {
		return err
	}
	const connections = 16
	if os.Getenv(driverEnv) == "pgx" {
		config.MaxConns = connections
		pool, err := pgxpool.NewWithConfig(ctx, config)
		if err != nil {
			return err
		}
		defer pool.Close()
		return consumeWith(ctx, func() (*exactlyonce.Database[pgx.Tx], error) { return exactlyonce.Pgx(ctx, pool) },
			func(tx pgx.Tx) transaction { return pgxTransaction{tx} })
	}
	pool := stdlib.OpenDB(*config.ConnConfig)
	defer func() { _ = pool.Close() }()
	pool.SetMaxOpenConns(connections)
	pool.SetMaxIdleConns(connections)
	return consumeWith(ctx, func() (*exactlyonce.Database[*sql.Tx], error) { return exactlyonce.SQL(ctx, pool) },
		func(tx *sql.Tx) transaction { return sqlTransaction{tx} })
}

// consumeWith consumes the hub and shares the job. in adapts a transaction of the driver.
func consumeWith[Tx any](
	ctx context.Context, open func() (*exactlyonce.Database[Tx], error), in func(tx Tx) transaction,
) error {
	var db *exactlyonce.Database[Tx]
	for db == nil { // Postgres may have crashed.
		var err error
		if db, err = open(); ctx.Err() != nil {
			return err
		}
	}
	etcd, err := clientv3.New(clientv3.Config{
		Endpoints: strings.Split(os.Getenv(etcdEnv), ","), DialKeepAliveTime: 10 * time.Second,
		DialKeepAliveTimeout: 3 * time.Second, Logger: zap.NewNop(),
	})
	if err != nil {
		return err
	}
	defer func() { _ = etcd.Close() }()
	hub, err := eventhubs.FromConnectionString(os.Getenv(hubEnv), "", azeventhubs.DefaultConsumerGroup, &eventhubs.Options{
		Key: func(event *azeventhubs.ReceivedEventData) string {
			var body hubsim.Body
			_ = json.Unmarshal(event.Body, &body) // The simulated hub generates them.
			return strconv.FormatInt(body.N%keys, 10)
		},
	})
	if err != nil {
		return err
	}
	defer func() { _ = hub.Close() }()
	log, err := zap.NewDevelopment()
	if err != nil {
		return err
	}
	rows, err := strconv.Atoi(os.Getenv(rowsEnv))
	if err != nil {
		return err
	}

	var ids []string
	for part := range parts {
		ids = append(ids, strconv.Itoa(part))
	}
	member := balancer.Options{OwnerID: os.Getenv(nameEnv), Logger: log}

	// No failure in this test is the fault of a part or an event, so none may count as an attempt.
	steps := exactlyonce.Steps(db, "rows", func(ctx context.Context, tx Tx, part job.Part, next *int) (bool, error) {
		return insertRows(ctx, in(tx), part, next, rows)
	})

	// Each kill uses an attempt, so MaxAttempts cannot be 1. The test looks for this key, as for a skipped event.
	options := &job.Options{Options: member, MaxAttempts: 100}
	options.Capacity = parts
	options.OnEvent = func(e balancer.Event) {
		isCallError := e.Kind == balancer.EventFailed && e.Reason == "retrying"
		if class, _ := retry.ClassOf(e.Err); isCallError && class != retry.Transient {
			_, _ = etcd.Put(ctx, "/job/skipped/"+e.Partition, e.Err.Error())
		}
	}

	j, err := job.New(etcd, tenure.NewGroup("rows", "insert"), balancer.Fixed(ids...), steps, options)
	if err != nil {
		return err
	}
	events := exactlyonce.Events(db, 10, 5*time.Millisecond,
		func(ctx context.Context, tx Tx, events []eventhubs.Event) error { return apply(ctx, in(tx), events) })
	c, err := consumer.New(etcd, hub, events, &consumer.Options{Options: member, Concurrency: 8, SkipAfter: 1})
	if err != nil {
		return err
	}
	ended := make(chan error, 1)
	go func() {
		err := j.Run(ctx)
		log.Info("job ended", zap.Error(err))
		ended <- err
	}()
	return errors.Join(c.Run(ctx), <-ended)
}
