// Package router passes HTTP requests on to the process that owns their partition. Use it if each partition, such as a
// chat room, lives in the memory of one server, and a load balancer sends requests to any server.
//
// A program has three parts. Its member publishes an address. The member's handler calls [Router.Serve] with the
// requests' handler for its partition. And the HTTP server calls [Router.Route] for each request:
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
//	closing, cancel := context.WithTimeout(context.Background(), 10*time.Second) // streams do not end by themselves
//	defer cancel()
//	server.Shutdown(closing) // waits for the requests that it has passed on, and rooms.Close aborts the rest
//
// Behind a load balancer, delay SIGTERM until that has removed the server, as the chart's fleet.preStopSeconds does.
//
// examples/chat in the repository is the whole program. A process that is no member, such as a gateway, only calls
// Route. For other protocols than HTTP, use [balancer.Directory].
//
// # Guarantees
//
//   - A request reaches a handler of Serve at most once, and only while its process can trust its ownership.
//   - A rebalance or a rolling restart fails no request. The old owner finishes those that have begun, within the drain
//     timeout. The others wait for the next owner.
//   - After a crash, requests wait until the lease has expired and the partition has a new owner: 11 s with the default
//     TTL. Those that the dead process had already accepted fail with status 502.
//   - A request is never passed on a second time. A server that does not serve the partition refuses it, and the first
//     server tries again. So does a server of another group or prefix that has taken over a dead owner's address.
//     Deployments that differ only in their etcd are not told apart.
//
// # Between servers
//
// A request goes to the owner's [balancer.Options].Address with its method, path, query, Host, headers and body. The
// address is "host:port" for plain HTTP, or "https://host:port". The owner's server must lead the request to Route as
// well, so its middleware runs again, and RemoteAddr is that of the first server. The router adds no authentication.
//
// The body follows only when the owner has asked for it ("Expect: 100-continue"), which costs one more round trip. So a
// request can safely be repeated if the connection is refused or breaks before that, or if the owner does not ask
// within 2 s. Responses are streamed, and upgrades to WebSocket work.
package router
