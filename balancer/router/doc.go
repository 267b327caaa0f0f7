// Package router forwards HTTP requests to the process that owns their partition. Use it if each partition, such as a
// chat room, lives in the memory of one server, and a load balancer sends requests to any server.
//
// A program needs three things. Its member publishes an address. The member's handler calls [Router.Serve] with the
// HTTP handler for its partition. And the HTTP server calls [Router.Route] for each request:
//
//	rooms, err := router.Open(ctx, etcd, group, nil)
//	...
//	defer rooms.Close()
//
//	host := func(ctx context.Context, p *balancer.Partition) error {
//		var mu sync.Mutex // requests are concurrent
//		last := max(p.Position().SequenceNumber(), 0) // -1 without a checkpoint
//		return rooms.Serve(ctx, p, http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
//			mu.Lock()
//			defer mu.Unlock()
//			if err := p.Checkpoint(tenure.At(last + 1)); err != nil { // after Mark, a crash would repeat numbers
//				http.Error(w, "the room has moved", http.StatusBadGateway) // the checkpoint may be stored
//				return
//			}
//			last++
//			fmt.Fprintln(w, last)
//		}))
//	}
//	member, err := balancer.New(etcd, group, balancer.Fixed("tea", "chess"), host,
//		&balancer.Options{Address: "10.0.3.7:8080"}) // where the other servers reach this one
//	...
//	mux := http.NewServeMux()
//	mux.HandleFunc("POST /rooms/{room}", func(w http.ResponseWriter, r *http.Request) {
//		rooms.Route(w, r, r.PathValue("room"))
//	})
//	server := &http.Server{Handler: mux}
//	go server.Serve(listener)
//
//	err = member.Run(ctx) // on SIGTERM, hands the rooms over
//	closing, cancel := context.WithTimeout(context.Background(), 10*time.Second) // streaming responses may never end
//	defer cancel()
//	server.Shutdown(closing) // waits for forwarded requests, and rooms.Close aborts the rest
//
// Behind a load balancer, delay SIGTERM until it has removed the server, as the chart's fleet.preStopSeconds does.
//
// examples/chat in the repository is the complete program. A process that is not a member, such as an API gateway, only
// calls Route. For protocols other than HTTP, use [balancer.Directory].
//
// # Guarantees
//
//   - A request reaches a handler of Serve at most once, and only while that process can trust its ownership.
//   - No request fails because of a rebalance or a rolling restart. The old owner finishes the requests in flight,
//     within the drain timeout. New requests wait for the next owner.
//   - After a crash, requests wait until the lease has expired and the partition has a new owner: 11 s with the default
//     TTL. Requests that the dead process had already accepted fail with status 502.
//   - A request is forwarded over at most one hop. A server that does not serve the partition rejects it, and the first
//     server retries. A server of another group or prefix that has taken over a dead owner's address rejects it too.
//     Deployments that differ only in their etcd cluster cannot be told apart.
//
// # Between servers
//
// A request is sent to the owner's [balancer.Options].Address with its method, path, query, Host, headers and body. The
// address is "host:port" for plain HTTP, or "https://host:port". The owner's server must also pass the request to
// Route, so its middleware runs again, and RemoteAddr is the first server's address. The router adds no authentication.
//
// The body is sent only after the owner asks for it ("Expect: 100-continue"), which costs one more round trip. This
// makes it safe to retry a request if the connection is refused or breaks before that, or if the owner does not ask
// within 2 s. Responses are streamed, and WebSocket upgrades work.
package router
