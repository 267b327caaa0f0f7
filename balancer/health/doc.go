/*
Package health serves /healthz, /readyz and /metrics for the members, consumers and jobs of a process.

Serve the handler before the program connects to etcd. Otherwise an outage of etcd during the start fails the liveness
probe, and the process is restarted again and again. examples/service in the repository is a whole program.

	probes := health.NewHandler(nil)
	server := &http.Server{Addr: ":9090", Handler: probes, ReadHeaderTimeout: 5 * time.Second}
	... start the server, connect to etcd, create the consumer ...
	if err := probes.Add("orders", c); err != nil {
		return err
	}
	return c.Run(ctx)

The probes send no requests to etcd. They respond with 200 and "ok", or with 503 and a line for each reason.

  - /healthz fails if a restart can help: the loop of a member has not responded for 5 s, its Run has returned because
    it cannot continue, or etcd or the stream has rejected the credentials for five minutes. It passes during the start,
    a drain, and an outage of etcd. Give the probe a timeout of at least 6 s.
  - /readyz fails until the first member is added, and while any member is not ready: it has not joined its group, has
    no lease, is leaving, or none of its handlers has worked yet. So a rollout of a program that always fails stops at
    the first pod. A job that is done is ready. One that has failed is not, until [Handler.Remove] is called.
  - /metrics has the metrics of all members, with the label group, and those of [Options].Gatherer.

The handler authenticates no client, so do not serve it on a public port. Its responses name groups, partitions, the
etcd user and the files of credentials. They never quote the errors of handlers.
*/
package health
