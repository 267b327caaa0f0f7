/*
Package etcdenv creates the recommended etcd client from the environment variables that the tenure command and the Helm
chart use:

	etcd, err := etcdenv.Connect(ctx, nil)
	if err != nil {
		return err
	}
	defer etcd.Close()

# The connection

	TENURE_ENDPOINTS         HOST:PORT or https://HOST:PORT, separated by commas. Defaults to localhost:2379, the
	                         address of "tenure dev"
	TENURE_CACERT            file with the CA certificates that verify etcd (PEM). Defaults to the system's
	TENURE_CERT, TENURE_KEY  files with the client certificate and its key (PEM)
	TENURE_USER              user name
	TENURE_PASSWORD_FILE     file with the user's password. It overrides the next variable
	TENURE_PASSWORD          the user's password
	TENURE_DIAL_TIMEOUT      how long Connect waits for etcd, such as 30s. Defaults to no limit

	TENURE_INSECURE_SKIP_TLS_VERIFY   "true" accepts any server certificate (for tests only)

Each of these falls back to etcdctl's variable for the same setting, such as ETCDCTL_ENDPOINTS. Unlike etcdctl,
Connect rejects TLS settings together with an http:// endpoint, which would not be encrypted.

The client rereads its certificates for each connection and its password file for each authentication, so they can be
rotated without a restart. While a configured endpoint is unresponsive, it also uses the addresses that the cluster's
etcd nodes advertise. It ignores HTTPS_PROXY. [github.com/tenure-go/tenure/lease.DialOptions] explains its other
settings.

The client stays with the cluster that most endpoints lead to, so list each etcd node. A request that reaches another
cluster fails with gRPC's code Unavailable. The client moves to another cluster only after the documented restore, or if
that cluster replaces a single node. See docs/etcd.md#one-cluster.

# Defaults of members, stores and locks

The client carries the following variables. Every member, consumer, job, store, keeper and lock that is created with the
client uses them as defaults for its options, so a program does not have to pass them. An explicit option overrides its
variable. [SettingsOf] returns the values.

	TENURE_PREFIX         Prefix. The keys of locks are not prefixed
	TENURE_OWNER_ID       OwnerID, and a lock's Holder. It must be unique among live processes, like the name of a pod
	TENURE_ADDRESS        a member's Address: where other processes reach it, such as 10.0.0.7:8080
	TENURE_TTL            LeaseTTL, in whole seconds, such as 15s
	TENURE_DRAIN_TIMEOUT  DrainTimeout, such as 25s

The client carries [Options].Logger in the same way.

To serve probes and metrics, use package balancer/health. It is separate, so that a program with only a lock or a store
links neither the balancer nor the HTTP handler of Prometheus.
*/
package etcdenv
