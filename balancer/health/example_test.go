package health_test

import (
	"context"
	"fmt"
	"log"
	"net/http"
	"net/http/httptest"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/balancer/health"
	"github.com/tenure-go/tenure/consumer/job"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// A process is alive from the start, and ready only when its members are.
func ExampleHandler() {
	probes := health.NewHandler(nil) // in a program: the handler of an http.Server
	get := func(path string) {
		response := httptest.NewRecorder()
		probes.ServeHTTP(response, httptest.NewRequest(http.MethodGet, path, nil))
		fmt.Print(path, " ", response.Code, " ", response.Body)
	}
	get("/healthz")
	get("/readyz")

	etcd, err := clientv3.New(clientv3.Config{Endpoints: etcdtest.Shared()}) // in a program: etcdenv.Connect
	if err != nil {
		log.Fatal(err)
	}
	defer func() { _ = etcd.Close() }()
	invoices, err := job.New(etcd, tenure.NewGroup("invoices", "2026-05"), balancer.Fixed("eu", "us"),
		job.Whole(func(context.Context, job.Part) error { return nil }), nil)
	if err == nil {
		err = probes.Add("invoices", invoices)
	}
	if err != nil {
		log.Print(err)
		return
	}
	get("/readyz")

	if err := invoices.Run(context.Background()); err != nil {
		log.Print(err)
	}
	get("/readyz")
	// Output:
	// /healthz 200 ok
	// /readyz 503 the process has no member yet: it is starting, or waits for etcd or a hub
	// /readyz 503 invoices: the member has not joined its group, or has left it
	// /readyz 200 ok
}
