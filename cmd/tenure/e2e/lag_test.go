package e2e

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// startStuck runs a member of the group redis/orders until stop is called. Each of its two partitions handles one event
// whose number is above 2^53, and then keeps failing with a lag of 700.
func startStuck(t *testing.T, f *fleet) (stop func()) {
	t.Helper()

	const first = 1<<60 + 1
	fetch := func(_ context.Context, _ string, after tenure.Position) (page consumer.Page[string], _ error) {
		for _, n := range []int64{first, first + 1<<20} {
			if n > after.SequenceNumber() {
				page.Events = append(page.Events, consumer.Event[string]{Position: tenure.At(n)})
			}
		}
		return page, nil
	}
	handle := func(_ context.Context, e consumer.Event[string]) error {
		if e.Position.SequenceNumber() > first {
			return errors.New("no database")
		}
		return nil
	}
	lag := func(context.Context, string, tenure.Position) (int64, error) { return 700, nil }

	source := consumer.Source{Group: tenure.NewGroup("redis", "orders"), Partitions: balancer.Fixed("0", "1")}
	stream := consumer.Poll(source, 50*time.Millisecond, fetch)
	c, err := consumer.New(etcdtest.NewClient(t, strings.Split(f.endpoints, ",")), stream, consumer.Each(handle),
		&consumer.Options{Logger: zap.NewNop(), OwnerID: "pod-1", Lag: lag})
	require.NoError(t, err)

	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- c.Run(ctx) }()

	stop = sync.OnceFunc(func() {
		cancel()
		require.NoError(t, <-ended)
	})
	t.Cleanup(stop)
	return stop
}

// awaitBody waits until the response from a URL contains some text.
func awaitBody(t *testing.T, url, want string) {
	t.Helper()

	require.EventuallyWithT(t, func(c *assert.CollectT) {
		request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, url, http.NoBody)
		require.NoError(c, err)
		response, err := http.DefaultClient.Do(request)
		require.NoError(c, err)
		defer func() { _ = response.Body.Close() }()

		body, err := io.ReadAll(response.Body)
		require.NoError(c, err)
		require.Contains(c, string(body), want)
	}, 2*time.Minute, 100*time.Millisecond)
}

func TestLag_IsVisibleWhileOwned(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It takes several seconds.
	t.Parallel()
	f := newFleet(t, 2)
	stop := startStuck(t, f)

	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	address := listener.Addr().String()
	require.NoError(t, listener.Close())
	onTerminal(t, "monitor", "--endpoints", f.endpoints, "--metrics-addr", address)

	replicas := "http://" + address + "/replicas?group=redis/orders&lagPerReplica=1000"
	awaitBody(t, "http://"+address+"/metrics", `partition_lag_events{group="local/redis/orders",partition="1"} 700`)
	awaitBody(t, replicas, `{"replicas":1}`) // and not 1.4, because both partitions fail
	awaitBody(t, "http://"+address+"/state?group=local/redis/orders", `"lag":700`)
	awaitBody(t, "http://"+address+"/state?group=local/redis/orders&partition=1",
		`"sequence_number":"1152921504606846977"`)
	require.Contains(t, f.operate("partition list redis/orders -o json").stdout, `"lag": 700`)

	member, err := etcdtest.NewClient(t, strings.Split(f.endpoints, ",")).
		Get(t.Context(), "/tenure/v1/local/redis/orders/member/pod-1")
	require.NoError(t, err)
	require.Contains(t, string(member.Kvs[0].Value), `"sparse":true`)

	stop()

	awaitBody(t, replicas, "the group has no members")
	listed := f.operate("partition list redis/orders -o json").stdout
	require.NotContains(t, listed, `"lag"`)
	require.Contains(t, listed, `"sequence_number": "1152921504606846977"`)
	require.Contains(t, f.operate("checkpoint export redis/orders").stdout, `"sequence_number":"1152921504606846977"`)
}
