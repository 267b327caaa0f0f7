package balancer

import (
	"context"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest"
	"go.uber.org/zap/zaptest/observer"
	"google.golang.org/grpc"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/faultproxy"
	"github.com/tenure-go/tenure/integration/testkit/network"
	"github.com/tenure-go/tenure/internal/groups/admin"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/retry"
)

func withAddress(o *Options) { o.Address = o.OwnerID + ":80" }

func (f *fleet) directory(client *clientv3.Client) *Directory {
	f.t.Helper()
	log := zaptest.NewLogger(f.t, zaptest.Level(zap.WarnLevel))
	d, err := OpenDirectory(soon(f.t), client, f.group, &DirectoryOptions{Logger: log})
	require.NoError(f.t, err)
	f.t.Cleanup(d.Close)
	return d
}

// own puts the ownership of a fictitious owner, and returns what a directory should report.
func (f *fleet) own(partition, id string) Owner {
	f.t.Helper()
	granted, err := f.client.Grant(soon(f.t), 3600)
	require.NoError(f.t, err)
	value := record.EncodeOwnership(tenure.Ownership{OwnerID: id, Address: id + ":80"}, "")
	return Owner{id, id + ":80", f.put("ownership", partition, string(value), clientv3.WithLease(granted.ID))}
}

// awaitOwner waits until a directory names an owner, or none for "". Unlike Do, it gives the directory no hint.
func awaitOwner(t *testing.T, d *Directory, partition, id string) {
	t.Helper()
	for late := time.After(2 * testTimeout); ; {
		changed := d.owners.Lookup(partition).Changed
		if owner, _ := d.Owner(partition); owner.ID == id {
			return
		}
		select {
		case <-changed:
		case <-late:
			t.Fatalf("the directory does not name %q as the owner of %s", id, partition)
		}
	}
}

// onlyTo returns a function for Do whose requests only one owner accepts.
func onlyTo(id string) func(context.Context, Owner) error {
	return func(_ context.Context, owner Owner) error {
		if owner.ID != id {
			return ErrNotOwner
		}
		return nil
	}
}

// A member with a grace deletes its own record before it drains, and must still be found.
func TestDirectory_FollowsOwnersFromJoinThroughDrain(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		client := f.connect()
		d := f.directory(client)
		_, owned := d.Owner("0")
		require.False(t, owned)

		tokens, draining, drained := make(chan int64, 1), make(chan struct{}), make(chan struct{})
		a := f.makeWith(client, "a", Fixed("0"), func(ctx context.Context, p *Partition) error {
			tokens <- p.FencingToken()
			<-ctx.Done()
			close(draining)
			<-drained
			return nil
		}, withAddress, func(o *Options) { o.Grace = time.Second })
		a.run()
		require.NoError(t, d.Do(soon(t), "0", onlyTo("a")))
		want := Owner{"a", "a:80", <-tokens}
		owner, _ := d.Owner("0")
		require.Equal(t, want, owner)

		b := f.start("b", idleHandler, withAddress)
		a.end()
		<-draining
		require.NoError(t, retry.Sleep(soon(t), time.Second))
		owner, _ = f.directory(client).Owner("0")
		close(drained)
		require.Equal(t, want, owner)

		a.leave()
		require.NoError(t, d.Do(soon(t), "0", onlyTo("b")))
		b.leave()
		awaitOwner(t, d, "0", "")
	})
}

func TestDirectory_IgnoresInvalidOwnerships(t *testing.T) {
	simulate(t, 0, func(t *testing.T, f *fleet) {
		d := f.directory(f.connect())
		for _, id := range []string{"copied", "corrupt", "%zz"} {
			f.own(id, "a")
		}
		f.put("ownership", "copied", `{"owner_id":"a","address":"a:80"}`)
		f.put("ownership", "corrupt", `{"owner_id":7}`, clientv3.WithIgnoreLease())
		want := f.own("a%2Fb", "a")
		awaitOwner(t, d, "a/b", "a")
		for _, d := range []*Directory{d, f.directory(f.connect())} {
			for id, want := range map[string]Owner{"copied": {}, "corrupt": {}, "%zz": {}, "": {}, "a/b": want} {
				owner, owned := d.Owner(id)
				require.Equal(t, want, owner, id)
				require.Equal(t, want.ID != "", owned, id)
			}
		}
	})
}

func TestDirectory_DoRetriesOnlyUndeliveredRequests(t *testing.T) {
	simulate(t, 0, func(t *testing.T, f *fleet) {
		f.own("0", "a")
		d := f.directory(f.connect())
		broken, calls := errors.New("connection reset"), 0
		require.Equal(t, broken, d.Do(soon(t), "0", func(context.Context, Owner) error {
			calls++
			return broken
		}))
		require.Equal(t, 1, calls)

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.NotErrorIs(t, d.Do(ctx, "0", func(ctx context.Context, _ Owner) error {
			<-ctx.Done()
			return ctx.Err()
		}), ErrNotDelivered)

		calls = 0
		var claimed time.Time
		require.NoError(t, d.Do(soon(t), "0", func(ctx context.Context, owner Owner) error {
			if calls++; calls == 20 { // The delay is at its maximum.
				f.own("0", "b")
				claimed = time.Now()
			}
			return onlyTo("b")(ctx, owner)
		}))
		require.Equal(t, 21, calls)
		require.Less(t, time.Since(claimed), 10*time.Millisecond, "a new owner ends the delay")
	})
}

// The directory follows the group's list, which members extend when they refresh their source, and never shorten.
func TestDirectory_KnowsPartitionsUntilRemoval(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		var listed atomic.Pointer[[]string]
		listed.Store(&[]string{"0"})
		source := func(context.Context) ([]string, error) { return *listed.Load(), nil }
		f.make("a", source, idleHandler, withAddress).run()
		d := f.directory(f.connect())
		awaitOwner(t, d, "0", "a")
		do := func() error {
			ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
			defer cancel()
			return d.Do(ctx, "1", onlyTo("a"))
		}

		listed.Store(&[]string{"0", "1"})
		require.ErrorIs(t, do(), ErrUnknownPartition)
		awaitOwner(t, d, "1", "a")
		require.NoError(t, do())

		listed.Store(&[]string{"0"})
		awaitOwner(t, d, "1", "")
		require.ErrorIs(t, do(), context.DeadlineExceeded)

		require.NoError(t, admin.RemovePartitions(soon(t), f.observer.Store, f.group, []string{"1"}))
		require.ErrorIs(t, do(), ErrUnknownPartition)
	})
}

func TestDirectory_DoReportsWhyItCannotSend(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		d := f.directory(f.connect())
		do := func(partition string) error {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			err := d.Do(ctx, partition, onlyTo(""))
			require.ErrorIs(t, err, ErrNotDelivered)
			return err
		}
		err := do("0")
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorContains(t, err, `no member has joined under the prefix "/tenure/v1"`)

		a := f.start("a", idleHandler)
		awaitOwner(t, d, "0", "a")
		require.ErrorIs(t, do("0"), ErrNoAddress)
		require.ErrorIs(t, do("1"), ErrUnknownPartition)

		a.leave()
		awaitOwner(t, d, "0", "")
		err = do("0")
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorContains(t, err, "it has no owner")

		f.own("0", "b")
		err = do("0")
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorContains(t, err, `"b" at b:80: not the owner`)

		time.AfterFunc(time.Second/2, d.Close)
		require.ErrorIs(t, do("0"), tenure.ErrClosed)
		_, owned := d.Owner("0")
		require.False(t, owned)
	})
}

func TestDirectory_EtcdRequestsDoNotGrowWithUse(t *testing.T) {
	simulate(t, 0, func(t *testing.T, f *fleet) {
		f.own("0", "a")
		var requests atomic.Int64
		client := f.connect(func(cfg *clientv3.Config) {
			cfg.DialOptions = append([]grpc.DialOption{grpc.WithChainUnaryInterceptor(func(
				ctx context.Context, method string, request, reply any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker,
				options ...grpc.CallOption,
			) error {
				requests.Add(1)
				return invoke(ctx, method, request, reply, conn, options...)
			})}, cfg.DialOptions...)
		})
		core, warnings := observer.New(zap.WarnLevel)
		d, err := OpenDirectory(soon(t), client, f.group, &DirectoryOptions{Logger: zap.New(core)})
		require.NoError(t, err)
		defer d.Close()
		require.EqualValues(t, 1, requests.Swap(0))

		for range 210 {
			d.Owner("missing")
			require.NoError(t, d.Do(t.Context(), "0", onlyTo("a")))
			require.NoError(t, retry.Sleep(t.Context(), 100*time.Millisecond))
		}
		require.EqualValues(t, 4, requests.Swap(0), "one check of the watch every 5 s")

		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		var waiting sync.WaitGroup
		for _, id := range numbered(20) {
			waiting.Go(func() { _ = d.Do(ctx, id, onlyTo("")) })
		}
		for ctx.Err() == nil {
			f.own("0", "a")
			_ = retry.Sleep(ctx, 30*time.Millisecond)
		}
		waiting.Wait()
		require.InDelta(t, 10, requests.Load(), 1, "one each second while calls wait")
		require.Empty(t, warnings.All(), "a watch that works is not replaced")
	})
}

func TestDirectory_CatchesUpAfterCompaction(t *testing.T) {
	simulate(t, 0, func(t *testing.T, f *fleet) {
		f.own("0", "a")
		f.own("1", "a")
		client, link := f.simulated.Client()
		d := f.directory(client)
		link.Refuse()
		_, err := f.client.Delete(soon(t), f.key("ownership", "1"))
		require.NoError(t, err)
		f.own("0", "b")
		f.own("2", "b")
		f.simulated.Compact()
		require.NoError(t, retry.Sleep(t.Context(), 10*time.Second))
		require.NoError(t, d.Do(soon(t), "1", onlyTo("a")), "without etcd, it keeps its contents")

		link.Heal()
		healed := time.Now()
		awaitOwner(t, d, "0", "b")
		awaitOwner(t, d, "1", "")
		require.Less(t, time.Since(healed), 5*time.Second)
	})
}

func TestDirectory_DetectsSilentWatch(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		within time.Duration
		change func(t *testing.T, f *fleet, d *Directory)
	}{
		"when a request is refused": {3 * time.Second, func(t *testing.T, f *fleet, d *Directory) {
			f.own("0", "b")
			require.NoError(t, d.Do(soon(t), "0", onlyTo("b")))
		}},
		"when a partition is unknown": {3 * time.Second, func(t *testing.T, f *fleet, d *Directory) {
			f.put("control", "partitions", `{"partitions":["0","1"]}`)
			f.own("1", "b")
			require.ErrorIs(t, d.Do(soon(t), "1", onlyTo("b")), ErrUnknownPartition)
			awaitOwner(t, d, "1", "b")
		}},
		"after a rebalance": {7 * time.Second, func(t *testing.T, f *fleet, d *Directory) {
			f.put("control", "partitions", `{"partitions":["0","1"]}`)
			f.start("b", idleHandler)
			awaitOwner(t, d, "1", "b")
		}},
		"without any hint": {70 * time.Second, func(t *testing.T, f *fleet, d *Directory) {
			f.own("0", "b")
			awaitOwner(t, d, "0", "b")
		}},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, 2, func(t *testing.T, f *fleet) {
				f.put("control", "partitions", `{"partitions":["0"]}`)
				f.own("0", "a")
				client, link := f.simulated.Client()
				d := f.directory(client)
				link.SilenceWatches()
				began := time.Now()
				c.change(t, f, d)
				require.Less(t, time.Since(began), c.within)
			})
		})
	}
}

// An etcd that is restored without --bump-revision accepts the resumed watch, and sends nothing until it has reached
// the old revision.
func TestDirectory_FollowsRestoreToLowerRevision(t *testing.T) {
	t.Parallel()
	before, after := etcdtest.Start(t), etcdtest.Start(t)
	f, restored := newFleet(t, before.Endpoints(), 0), newFleet(t, after.Endpoints(), 0)
	for _, id := range numbered(10) {
		f.own(id, "a")
	}
	want := restored.own("9", "b")
	proxy := faultproxy.New(t, before.Node(0).Address())
	d := f.directory(etcdtest.NewClient(t, []string{proxy.Addr()}, network.FastReconnect))

	proxy.SetTarget(after.Node(0).Address())
	proxy.Reset()
	require.NoError(t, d.Do(soon(t), "9", onlyTo("b")))
	owner, _ := d.Owner("9")
	require.Equal(t, want, owner)
	_, owned := d.Owner("0")
	require.False(t, owned)
	restored.own("0", "c")
	awaitOwner(t, d, "0", "c")
}

func TestDirectory_OpenErrors(t *testing.T) {
	simulate(t, 0, func(t *testing.T, f *fleet) {
		_, err := OpenDirectory(soon(t), nil, tenure.NewGroup("chat", "rooms\n"), &DirectoryOptions{Prefix: "/"})
		require.ErrorIs(t, err, tenure.ErrInvalidArgument)
		for _, field := range []string{"client", "group", "Prefix"} {
			require.ErrorContains(t, err, field)
		}
		client, link := f.simulated.Client()
		link.Cut(etcdsim.ToServer)
		_, err = OpenDirectory(soon(t), client, f.group, &DirectoryOptions{Logger: zap.NewNop()})
		require.ErrorIs(t, err, context.DeadlineExceeded)
	})
}

func TestOptions_RejectsUnusableAddress(t *testing.T) {
	t.Parallel()
	client := etcdtest.NewClient(t, etcdtest.Shared())
	for address, valid := range map[string]bool{
		"": true, "10.0.3.7:8080": true, "[fd00::7]:80": true, "https://chat-0.chat:8443\n": true, "unix:/run/a": true,
		":8080": false, "0.0.0.0:8080": false, "[::]:8080": false, "http://:8080": false, "http://0.0.0.0:80/": false,
		`"a:80"`: false, "a :80": false, "a\xff:80": false, strings.Repeat("a", 257): false,
	} {
		_, err := New(client, tenure.NewGroup("chat", "rooms"), Fixed("0"), idleHandler, &Options{Address: address})
		if valid {
			require.NoError(t, err, address)
		} else {
			require.ErrorContains(t, err, "Options.Address", address)
		}
	}
}

func TestDirectory_CloseDoesNotWaitForEtcd(t *testing.T) {
	t.Parallel()
	for name, disconnect := range etcdsim.Outages() {
		t.Run(name, func(t *testing.T) {
			simulate(t, 1, func(t *testing.T, f *fleet) {
				client, link := f.simulated.Client()
				d := f.directory(client)

				// A request finds no owner, so the directory keeps trying to read the ownership from etcd.
				disconnect(t, link)
				require.ErrorIs(t, d.Do(soon(t), "0", onlyTo("a")), ErrNotDelivered)

				began := time.Now()
				d.Close()
				require.Less(t, time.Since(began), time.Second)
			})
		})
	}
}
