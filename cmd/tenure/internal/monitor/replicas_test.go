package monitor

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/groupstest"
	"github.com/tenure-go/tenure/internal/background"
	"github.com/tenure-go/tenure/internal/groups"
)

// fakeHub is an event hub whose partitions all begin at sequence number 100.
type fakeHub struct {
	asked atomic.Int32

	mu      sync.Mutex
	lasts   []int64 // the last event's sequence number, by partition; -1 for an empty one
	failure error
}

//nolint:ireturn // The interface requires it.
func (h *fakeHub) Open(tenure.Group) (Hub, error) { return h, nil }

func (h *fakeHub) Close(context.Context) error { return nil }

func (h *fakeHub) GetEventHubProperties(
	context.Context, *azeventhubs.GetEventHubPropertiesOptions,
) (properties azeventhubs.EventHubProperties, err error) {
	h.asked.Add(1)
	h.mu.Lock()
	defer h.mu.Unlock()
	properties.CreatedOn = time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)
	for i := range h.lasts {
		properties.PartitionIDs = append(properties.PartitionIDs, strconv.Itoa(i))
	}
	return properties, h.failure
}

func (h *fakeHub) GetPartitionProperties(
	_ context.Context, id string, _ *azeventhubs.GetPartitionPropertiesOptions,
) (azeventhubs.PartitionProperties, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	var i int
	_, _ = fmt.Sscan(id, &i)
	return azeventhubs.PartitionProperties{
		PartitionID: id, BeginningSequenceNumber: 100, LastEnqueuedSequenceNumber: h.lasts[i], IsEmpty: h.lasts[i] < 0,
	}, nil
}

const hubStream = "2026-01-02T03:04:05Z"

var hubGroup = tenure.Group{
	Namespace: "ns.servicebus.windows.net", Stream: "orders", Name: "billing",
}

// Each partition contributes its lag, capped at one replica.
func TestReplicas_ByLag(t *testing.T) {
	at := func(sequence int64) tenure.Checkpoint { return tenure.Checkpoint{Position: tenure.At(sequence)} }
	handled := map[string]tenure.Checkpoint{"0": at(120), "1": at(130)}
	finished, recreated := at(100), at(100_000)
	finished.State.Finished = true
	ahead, blocked := at(100), at(100) // 1 and 20 events of which are not handled
	ahead.State.Ahead, blocked.State.Ahead = "100,0,1,19", "100,20"
	recreated.Position = recreated.Position.WithGeneration("an earlier hub's")
	for name, test := range map[string]struct {
		lasts       []int64
		checkpoints map[string]tenure.Checkpoint
		paused      string
		want        float64 // with 50 events for each replica
	}{
		"nothing was ever handled: all that is kept": {lasts: []int64{102, 109}, want: 13. / 50},
		"everything is handled":                      {[]int64{120, 130}, handled, "", 0},
		"one hot partition is one replica's":         {[]int64{99_999, 130}, handled, "", 1},
		"never more replicas than partitions":        {lasts: []int64{99_999, 99_999}, want: 2},
		"what has expired does not count":            {[]int64{104}, map[string]tenure.Checkpoint{"0": at(3)}, "", 0.1},
		"an empty partition has nothing":             {lasts: []int64{-1}, want: 0},
		"a paused partition does not count":          {[]int64{110, 101}, nil, "0", 0.04},
		"nor does a finished one":                    {[]int64{110}, map[string]tenure.Checkpoint{"0": finished}, "", 0},
		"a checkpoint of an earlier hub is none":     {[]int64{110}, map[string]tenure.Checkpoint{"0": recreated}, "", 0.22},
		"what is handled ahead does not count":       {[]int64{120}, map[string]tenure.Checkpoint{"0": ahead}, "", 0.02},
		"a failing key keeps the last replica only":  {[]int64{120}, map[string]tenure.Checkpoint{"0": blocked}, "", 0.02},
		"nor is one past the end that names no hub":  {[]int64{110}, map[string]tenure.Checkpoint{"0": at(500)}, "", 0.22},
	} {
		t.Run(name, func(t *testing.T) {
			hub := &fakeHub{lasts: test.lasts}
			ends, err := endsOf(t.Context(), hub, zap.NewNop())
			require.NoError(t, err)
			require.Equal(t, hubStream, ends.Stream)
			s := &groups.Snapshot{Group: hubGroup, Checkpoints: groups.TableOf(test.checkpoints)}
			if test.paused != "" {
				s.Controls.Paused = map[string]groups.Control{test.paused: {}}
			}
			got, err := demandOf(s, ends, scaling{lag: 50})
			require.NoError(t, err)
			require.InDelta(t, test.want, got.lag, 1e-9)
		})
	}
	t.Run("the latest events of an owned partition may be handled", func(t *testing.T) {
		ends := func(last int64) *Ends {
			ends, err := endsOf(t.Context(), &fakeHub{lasts: []int64{last}}, zap.NewNop())
			require.NoError(t, err)
			return ends
		}
		s := &groups.Snapshot{
			Group: hubGroup, Checkpoints: groups.TableOf(map[string]tenure.Checkpoint{"0": at(120)}),
			Ownerships: groups.TableOf(map[string]tenure.Ownership{"0": {OwnerID: "a"}}),
		}
		first, now := ends(130), ends(180)
		_, err := demandOf(s, first, scaling{lag: 50})
		require.ErrorIs(t, err, errLagUnknown)
		now.Arrived = now.arrivedSince(first)
		got, err := demandOf(s, now, scaling{lag: 50})
		require.NoError(t, err)
		require.InDelta(t, 10./50, got.lag, 1e-9, "of 60 events, 50 are new")
		s.Ownerships = groups.Table[tenure.Ownership]{}
		got, err = demandOf(s, now, scaling{lag: 50})
		require.NoError(t, err)
		require.InDelta(t, 1, got.lag, 0, "nobody handles them")
	})
	t.Run("a checkpoint may be newer than the look", func(t *testing.T) {
		ends, err := endsOf(t.Context(), &fakeHub{lasts: []int64{110}}, zap.NewNop())
		require.NoError(t, err)
		s := &groups.Snapshot{
			Group: hubGroup, Checkpoints: groups.TableOf(
				map[string]tenure.Checkpoint{"0": at(500)}), Revision: ends.Revision + 1,
		}
		got, err := demandOf(s, ends, scaling{lag: 50})
		require.NoError(t, err)
		require.Zero(t, got.lag)
	})
}

// Each partition contributes its arrival rate, capped at one replica.
func TestReplicas_ByLoad(t *testing.T) {
	look := func(after time.Duration, lasts ...int64) *Ends {
		ends, err := endsOf(t.Context(), &fakeHub{lasts: lasts}, zap.NewNop())
		require.NoError(t, err)
		ends.At = time.Unix(0, 0).Add(after)
		return ends
	}
	first := look(0, 100, 100, 100, 5000)
	require.Nil(t, first.ratesSince(first), "the first query has no arrivals")
	now := look(2*time.Minute, 1100, 99_999, 1100, 10)
	now.Arrivals = now.ratesSince(first)
	paused := map[string]groups.Control{"2": {}}
	s := &groups.Snapshot{Controls: groups.Controls{Paused: paused}}
	got, err := demandOf(s, now, scaling{lag: 1, load: 1000})
	require.NoError(t, err)
	require.InDelta(t, 0.5+1, got.load, 0, "partition 3 belongs to a new hub")
}

// A fleet that keeps up with a steady stream always needs one replica: not zero, although the checkpoints are newer
// than the known ends of the hub, and not many, although checkpoints are only written periodically. The metric reports
// the lag at a single point in time.
func TestReplicas_OneWhileFleetKeepsUp(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const perSecond, checkpointEvery = 100, 5
		hub, all := &fakeHub{}, NewGroups()
		hubs := NewHubs(t.Context(), hub, all, zap.NewNop())
		defer hubs.Close()
		page := &Page{Groups: all, Hubs: hubs, Pulse: NewPulse(func(context.Context) inspect.Etcd { return inspect.Etcd{} })}
		second := func(n int64, arrives bool) {
			hub.mu.Lock()
			defer hub.mu.Unlock()
			if arrives || n == 0 {
				hub.lasts = []int64{100 + n*perSecond, 100 + n*perSecond}
			}
			if n%checkpointEvery == 0 {
				c := tenure.Checkpoint{Position: tenure.At(hub.lasts[0]).WithGeneration(hubStream)}
				all.Update(&groups.Snapshot{
					Group: hubGroup, Revision: n + 1, Checkpoints: groups.TableOf(map[string]tenure.Checkpoint{"0": c, "1": c}),
					Ownerships: groups.TableOf(map[string]tenure.Ownership{"0": {OwnerID: "a"}, "1": {OwnerID: "a"}}),
				}, time.Now())
			}
		}
		hubs.Start()
		defer background.Start(t.Context(), page.Pulse.Follow)()
		second(0, true)
		_, err := page.needed(t.Context(), scaling{group: hubGroup, lag: 10})
		require.ErrorIs(t, err, errLagUnknown, "nothing has arrived yet, but a 0 could stop the fleet")
		n := int64(1)
		ask := func() float64 {
			t.Helper()
			needed, err := page.needed(t.Context(), scaling{group: hubGroup, lag: 10})
			require.NoError(t, err, "after %d s", n)
			return needed
		}
		for ; n < 300; n++ {
			second(n, true)
			if n%7 == 6 { // also just before and after a checkpoint
				require.InDelta(t, 1, ask(), 0, "after %d s", n)
			}
			for id, lag := range hubs.lagsOf(hubGroup) {
				require.LessOrEqual(t, *lag, int64(perSecond*checkpointEvery), id)
			}
			<-time.After(time.Second)
		}
		for ; n < 400; n++ { // The stream ends.
			second(n, false)
			ask()
			<-time.After(time.Second)
		}
		require.Zero(t, ask())
	})
}

// watched is a monitor with its own etcd.
type watched struct {
	t      *testing.T
	client *clientv3.Client
	lease  clientv3.LeaseID
	store  *groupstest.Store
	hub    *fakeHub
	page   *Page
	url    string
}

func watch(t *testing.T, hub *fakeHub) *watched {
	t.Helper()
	w := &watched{t: t, client: etcdtest.Start(t).Client(t), hub: hub}
	granted, err := w.client.Grant(t.Context(), 600)
	require.NoError(t, err)
	w.lease = granted.ID
	store, err := groupstest.New(w.client, nil, nil)
	require.NoError(t, err)
	groups := NewGroups()
	w.store = store
	w.page = &Page{
		Groups: groups, Pulse: NewPulse(nil), Store: store.Store, Read: tenure.ParseGroup,
		Hubs: NewHubs(t.Context(), hub, groups, zap.NewNop()),
	}
	t.Cleanup(w.page.Hubs.Close)
	t.Cleanup(background.Start(context.Background(), func(ctx context.Context) {
		_ = groups.Follow(ctx, store.Store, func() {})
	}))
	server := httptest.NewServer(w.page.Handler())
	t.Cleanup(server.Close)
	w.url = server.URL
	return w
}

func (w *watched) put(key, value string) {
	w.t.Helper()
	_, err := w.client.Put(w.t.Context(), "/tenure/v1/"+hubGroup.String()+"/"+key, value, clientv3.WithLease(w.lease))
	require.NoError(w.t, err)
}

// replicas sends the same request as KEDA.
func (w *watched) replicas(query string) (status int, body string) {
	w.t.Helper()
	response, err := http.Get(w.url + "/replicas?" + query)
	require.NoError(w.t, err)
	defer response.Body.Close() //nolint:errcheck // It was only read.
	text, err := io.ReadAll(response.Body)
	require.NoError(w.t, err)
	return response.StatusCode, strings.TrimSpace(string(text))
}

var scalingQuery = "group=" + hubGroup.String() + "&lagPerReplica=50"

// A fleet scales from zero, even if it has never run, and back to zero. All requests share one query of the hub.
func TestReplicas_ScalesFromAndToZero(t *testing.T) {
	t.Parallel()
	w := watch(t, &fakeHub{lasts: []int64{102, 999}})
	status, body := w.replicas(scalingQuery)
	require.Equal(t, http.StatusOK, status, body)
	require.JSONEq(t, `{"replicas":1.06}`, body) // 3 events, and more than a replica handles

	w.put("checkpoint/0", `{"sequence_number":102}`)
	w.put("checkpoint/1", `{"sequence_number":999}`)
	require.Eventually(t, func() bool {
		status, body = w.replicas(scalingQuery)
		return status == http.StatusOK && body == `{"replicas":0}`
	}, time.Minute, 10*time.Millisecond)
	require.Equal(t, int32(1), w.hub.asked.Load())
}

// If the number of replicas is unknown, the status is an error. KEDA would stop the fleet for a 0.
func TestReplicas_ErrorWhenUnknown(t *testing.T) {
	t.Parallel()
	requireUnknown := func(t *testing.T, w *watched, query, why string) {
		t.Helper()
		status, body := w.replicas(query)
		require.Equal(t, http.StatusServiceUnavailable, status)
		require.Contains(t, body, why)
	}
	t.Run("the hub does not respond", func(t *testing.T) {
		t.Parallel()
		w := watch(t, &fakeHub{failure: errors.New("no way there")})
		core, logs := observer.New(zap.WarnLevel)
		w.page.Hubs.unknownLog = zap.New(core)
		status, body := w.replicas(scalingQuery)
		require.Equal(t, http.StatusServiceUnavailable, status)
		require.Equal(t, errHubFailed.Error(), body, "the hub's error is not public")
		require.Contains(t, logs.All()[0].ContextMap()["error"], "no way there")
	})
	t.Run("a checkpoint cannot be read", func(t *testing.T) {
		t.Parallel()
		w := watch(t, &fakeHub{lasts: []int64{100}})
		w.put("checkpoint/0", `{"sequence_number":`)
		require.Eventually(t, func() bool { return w.page.Groups.Of(hubGroup) != nil }, time.Minute, time.Millisecond)
		requireUnknown(t, w, scalingQuery, "the checkpoint of partition 0 cannot be read")
	})
	t.Run("the group has a later format", func(t *testing.T) {
		t.Parallel()
		w := watch(t, &fakeHub{lasts: []int64{100}})
		w.put("control/kind", `{"kind":"stream","format":2}`)
		require.Eventually(t, func() bool { return w.page.Groups.Of(hubGroup) != nil }, time.Minute, time.Millisecond)
		requireUnknown(t, w, scalingQuery, "needs a later version of Tenure")
	})
	t.Run("etcd does not respond", func(t *testing.T) {
		t.Parallel()
		w := watch(t, &fakeHub{lasts: []int64{100}})
		requireUnknown(t, w, scalingQuery+"&loadPerReplica=100", "the rate of arriving events")
		w.page.Pulse.state.Last = time.Now().Add(-time.Minute)
		requireUnknown(t, w, scalingQuery, "etcd does not respond")
	})
}

func TestReplicas_ReportsInvalidParameters(t *testing.T) {
	t.Parallel()
	core, logs := observer.New(zap.WarnLevel)
	hubs := NewHubs(t.Context(), &fakeHub{}, NewGroups(), zap.New(core))
	defer hubs.Close()
	page := Page{Hubs: hubs, Read: tenure.ParseGroup}
	for query, words := range map[string]string{
		scalingQuery + "&loadPerReplica=0": `loadPerReplica must be a number of events per minute above 0, not "0"`,
		scalingQuery + "&loadperreplica=7": `"loadperreplica" is unknown`,
		"group=" + hubGroup.String():       `lagPerReplica must be a number of events above 0, not ""`,
		"group=orders&lagPerReplica=50":    "group: ",

		"group=orders/billing&lagPerReplica=50&loadPerReplica=1": `loadPerReplica is only for event hubs`,
	} {
		response := httptest.NewRecorder()
		page.replicas(response, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/replicas?"+query, nil))
		require.Equal(t, http.StatusBadRequest, response.Code)
		require.Contains(t, response.Body.String(), words)
		require.Contains(t, logs.TakeAll()[0].ContextMap()["error"], words, "KEDA's log has only the status")
	}
}

// More replicas would only add to the load of a destination that is down.
func TestReplicas_IgnoreFailingPartitions(t *testing.T) {
	for _, lag := range []lagSource{lagByMonitor, lagByOwners} {
		t.Run(string(lag), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFleet(t, lag)
				requireReplicas := func(want float64) {
					t.Helper()
					needed, err := f.page.needed(t.Context(), scaling{group: lag.group(), lag: 10})
					require.NoError(t, err)
					require.InDelta(t, want, needed, 0)
				}

				// All partitions fail. Their backlog keeps the last replica.
				f.broker.publish(1000)
				f.consume(failsFromBadEvent(), "a")
				pass(2 * time.Minute)
				requireReplicas(1)

				// A new owner has not failed yet, but that is no recovery.
				f.stop("a")
				f.consume(takes(time.Minute), "b")
				pass(50 * time.Second)
				requireReplicas(1)

				// The checkpoints advance, so the backlog counts again.
				pass(2 * time.Minute)
				requireReplicas(4)
			})
		})
	}
}

// An archiver has recovered long before its next checkpoint shows that.
func TestReplicas_CountRecoveredPartitions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t, lagByMonitor)
		f.publishEvery(busy)
		f.consume(filteringArchiver(), "a")

		pass(time.Minute)
		f.stopBrokerFor(30 * time.Second)
		require.Len(t, f.page.Groups.failing(hubGroup), 4)

		pass(5 * time.Minute)
		require.Empty(t, f.page.Groups.failing(hubGroup))
	})
}
