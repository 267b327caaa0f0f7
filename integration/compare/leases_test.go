package compare_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	"github.com/tenure-go/tenure/internal/testkit/etcdtest"
	"github.com/tenure-go/tenure/internal/testkit/faultproxy"
	"github.com/tenure-go/tenure/lease"
)

// leaseKeeper keeps a lease alive. keep returns the lease and a channel that is closed when the loss is detected.
type leaseKeeper struct {
	name string
	keep func(t *testing.T, client *clientv3.Client) (id clientv3.LeaseID, lost <-chan struct{}, end func())
}

func leaseKeepers() []leaseKeeper {
	return []leaseKeeper{
		{"Tenure's keeper", func(t *testing.T, client *clientv3.Client) (clientv3.LeaseID, <-chan struct{}, func()) {
			t.Helper()
			keeper, err := lease.NewKeeper(t.Context(), client, &lease.Options{TTL: shortTTL})
			require.NoError(t, err)
			term, err := keeper.Term(t.Context())
			require.NoError(t, err)
			return term.ID(), term.Done(), func() {
				ctx, cancel := context.WithTimeout(context.Background(), time.Second)
				defer cancel()
				_ = keeper.Close(ctx) // fails if it is disconnected
			}
		}},
		{"concurrency.Session", func(t *testing.T, client *clientv3.Client) (clientv3.LeaseID, <-chan struct{}, func()) {
			t.Helper()
			session, err := concurrency.NewSession(client, concurrency.WithTTL(int(shortTTL.Seconds())))
			require.NoError(t, err)
			return session.Lease(), session.Done(), session.Orphan
		}},
	}
}

// leases measures the time to acquire a lease, and whether its keeper detects the loss before etcd deletes the keys.
// Each round cuts the network at a different point between two renewals.
func (w *environment) leases(t *testing.T, rounds int) []figure {
	t.Helper()
	var all []figure
	for _, k := range leaseKeepers() {
		var granted, late []float64
		for round := range rounds {
			proxy := faultproxy.New(t, strings.TrimPrefix(w.endpoints[0], "http://"))
			client := etcdtest.NewClient(t, []string{"http://" + proxy.Addr()})
			_, err := client.Get(t.Context(), "connected")
			require.NoError(t, err)

			began := time.Now()
			id, lost, end := k.keep(t, client)
			granted = append(granted, time.Since(began).Seconds()*1e3)

			key := fmt.Sprintf("/peer/leases/%x", id)
			put, err := w.client.Put(t.Context(), key, "", clientv3.WithLease(id))
			require.NoError(t, err)
			watching, stop := context.WithTimeout(t.Context(), time.Minute)
			deleted := w.client.Watch(watching, key, clientv3.WithRev(put.Header.Revision+1))
			// There is no signal for a renewal. Each round cuts the network at a different point.
			time.Sleep(2*time.Second + shortTTL/3*time.Duration(round)/time.Duration(rounds))
			proxy.Silence()
			noticed := make(chan time.Time, 1)
			go func() {
				<-lost
				noticed <- time.Now()
			}()
			<-deleted
			deletedAt := time.Now()
			require.NoError(t, watching.Err())
			stop()
			late = append(late, (<-noticed).Sub(deletedAt).Seconds())
			end()
			proxy.Close()
			_ = client.Close()
		}
		all = append(all,
			figure{name: k.name + ": time to acquire the first lease", values: granted, unit: "ms"},
			figure{name: k.name + ": loss detected, relative to key deletion", values: late, unit: "s"},
		)
	}
	all[1].limit = new(0.0)
	return all
}
