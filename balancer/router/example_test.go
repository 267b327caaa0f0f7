package router_test

import (
	"context"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"sync"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/balancer/router"
	"github.com/tenure-go/tenure/internal/testkit/etcdtest"
)

// A server serves the rooms that it owns, and forwards other requests. Start any number of them.
func Example() {
	client, err := clientv3.New(clientv3.Config{Endpoints: etcdtest.Shared()}) // in a program: your etcd
	if err != nil {
		log.Panic(err)
	}
	defer func() { _ = client.Close() }()
	ctx, stop := context.WithCancel(context.Background()) // in a program: signal.NotifyContext
	defer stop()

	group := tenure.NewGroup("chat", "rooms")
	rooms, err := router.Open(ctx, client, group, nil)
	if err != nil {
		log.Panic(err)
	}
	defer rooms.Close()

	mux := http.NewServeMux()
	mux.HandleFunc("GET /rooms/{room}", func(w http.ResponseWriter, r *http.Request) {
		rooms.Route(w, r, r.PathValue("room"))
	})
	server := httptest.NewServer(mux) // in a program: http.Server
	defer server.Close()

	host := func(ctx context.Context, p *balancer.Partition) error {
		topic := "all about " + p.ID() // Load the room's state here. Requests wait meanwhile.
		return rooms.Serve(ctx, p, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			_, _ = fmt.Fprintln(w, topic)
		}))
	}
	member, err := balancer.New(client, group, balancer.Fixed("tea", "chess"), host,
		&balancer.Options{Address: server.Listener.Addr().String()})
	if err != nil {
		log.Panic(err)
	}
	var running sync.WaitGroup
	running.Go(func() { fmt.Println("stopped:", member.Run(ctx)) })

	for _, room := range []string{"tea", "golf"} {
		response, err := server.Client().Get(server.URL + "/rooms/" + room)
		if err != nil {
			log.Panic(err)
		}
		fmt.Print(response.StatusCode, " ")
		_, _ = io.Copy(os.Stdout, response.Body)
		_ = response.Body.Close()
	}
	stop()
	running.Wait()
	// Output:
	// 200 all about tea
	// 404 unknown partition
	// stopped: <nil>
}
