package job_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer/job"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// endpoints returns the addresses of etcd, such as localhost:2379.
func endpoints() []string { return etcdtest.Shared() }

// Each company is paid by one call, which a deploy does not interrupt.
func ExampleWhole() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	etcd, err := clientv3.New(clientv3.Config{Endpoints: endpoints()})
	if err != nil {
		log.Print(err)
		return
	}
	defer func() { _ = etcd.Close() }()

	pay := func(_ context.Context, company job.Part) error {
		if company.ID == "initech" {
			return tenure.Permanent(errors.New("no bank account"))
		}
		fmt.Println(company.ID, "paid")
		return nil
	}
	month := tenure.NewGroup("salaries", "2026-05") // Another month is another job.
	j, err := job.New(etcd, month, balancer.Fixed("acme", "globex", "initech"), job.Whole(pay), nil)
	if err != nil {
		log.Print(err)
		return
	}

	err = j.Run(ctx)
	if failed, ok := errors.AsType[*job.Error](err); ok {
		fmt.Println(failed)
	} else if err != nil {
		log.Print(err)
	}

	// Unordered output:
	// acme paid
	// globex paid
	// 1 of 3 parts have failed: initech (no bank account)
}

// A long part is cut into steps. After a deploy or a crash, the next process continues at the cursor.
func ExampleSteps() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	etcd, err := clientv3.New(clientv3.Config{Endpoints: endpoints()})
	if err != nil {
		log.Print(err)
		return
	}
	defer func() { _ = etcd.Close() }()

	type cursor struct{ NextID int } // It is stored as JSON, so its fields must be exported.
	export := func(_ context.Context, table job.Part, at *cursor) (done bool, err error) {
		const rows, page = 250, 100
		end := min(at.NextID+page, rows)
		fmt.Printf("%s: rows %d to %d\n", table.ID, at.NextID, end-1)
		at.NextID = end
		return end == rows, nil
	}
	j, err := job.New(etcd, tenure.NewGroup("export", "2026-05-31"), balancer.Fixed("orders"), job.Steps(export), nil)
	if err != nil {
		log.Print(err)
		return
	}
	fmt.Println(j.Run(ctx))
	// Output:
	// orders: rows 0 to 99
	// orders: rows 100 to 199
	// orders: rows 200 to 249
	// <nil>
}
