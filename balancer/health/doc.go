/*
Package health serves /healthz, /readyz and /metrics for the members, consumers and jobs of a process.

Start serving before the program connects to etcd. Otherwise an etcd outage at startup fails the liveness probe, and the
process is restarted in a loop. examples/service in the repository is a complete program.

	probes, err := health.Listen(":9090", nil)
	if err != nil {
		return err
	}
	defer probes.Close()

	... connect to etcd, create the consumer ...
	if err := probes.Add("orders", c); err != nil {
		return err
	}
	return c.Run(ctx)

The probes send no requests to etcd. They respond with 200 and "ok", or with 503 and a line for each reason.

  - /healthz fails if a restart can help: a member's loop has not responded for 5 s, its Run has returned because it
    cannot continue, a callback has ignored its canceled context for a minute, or etcd or the stream has rejected the
    credentials for five minutes. It passes during startup, a drain, and an etcd outage. Give the probe a timeout of at
    least 6 s.
  - /readyz fails until the first [Checker] is added, and while any of them is not ready. A member is not ready if it
    has not joined its group, has no lease, is leaving, or none of its handlers has proved healthy yet. So a rollout of
    a program that always fails stops at the first pod. A job that is done is ready. A job that has failed is not, until
    [Server.Remove] is called.
  - /metrics serves the metrics of all checkers and of [Options].Gatherer. A member's metrics have the label "group".

The server does not authenticate clients, so do not expose it to the Internet. Its responses can name groups,
partitions, the etcd user and credential files. They never quote the errors of handlers.
*/
package health
