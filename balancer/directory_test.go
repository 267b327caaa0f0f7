package balancer

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/internal/record"
)

// A directory names a member from its claim until its release. A member with a grace deletes its own record before it
// drains, and must still be found.
func TestDirectory_FollowsOwnersFromJoinThroughDrain(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		// The directory is opened before the group exists.
		client := f.connect()
		d := f.openDirectory(client)
		d.requireUnowned("0")

		// A member joins. The directory has its address, and the fencing token that its handler has.
		tokens := make(chan int64, 1)
		call := newDeafCall(t)
		a := f.makeWith(client, "a", Fixed("0"), func(ctx context.Context, p *Partition) error {
			tokens <- p.FencingToken()
			call.hang(ctx)
			return nil
		}, withAddress, graceOf(time.Second))
		a.run()
		require.NoError(t, d.Do(soon(t), "0", acceptedBy("a")))
		want := Owner{ID: "a", Address: "a:80", FencingToken: <-tokens}
		d.requireOwner("0", want)

		// It starts to leave. While it drains, even a new directory finds it.
		b := f.start("b", idleHandler, withAddress)
		a.end()
		<-call.canceled
		<-time.After(time.Second)
		f.openDirectory(client).requireOwner("0", want)

		// The drain ends, and requests reach the next owner.
		call.end()
		a.leave()
		require.NoError(t, d.Do(soon(t), "0", acceptedBy("b")))

		// The last member leaves.
		b.leave()
		d.awaitUnowned("0")
	})
}

// A record that no live owner can have written counts as no ownership, whether the watch or the first read finds it.
func TestDirectory_IgnoresInvalidOwnerships(t *testing.T) {
	simulate(t, 0, func(_ *testing.T, f *fleet) {
		watching := f.openDirectory(f.connect())

		// One ownership is replaced by a copy without a lease, and one by a value of the wrong type.
		f.putOwner("copied", "a")
		f.put("ownership", "copied", `{"owner_id":"a","address":"a:80"}`)
		f.putOwner("corrupt", "a")
		f.put("ownership", "corrupt", `{"owner_id":7}`, clientv3.WithIgnoreLease())

		// One key has an invalid escape, and the last one a valid escape.
		f.putOwner("%zz", "a")
		valid := f.putOwner("a%2Fb", "a")
		watching.awaitOwner("a/b", "a")

		for _, d := range []testDirectory{watching, f.openDirectory(f.connect())} {
			d.requireOwner("a/b", valid)
			d.requireUnowned("copied")
			d.requireUnowned("corrupt")
			d.requireUnowned("%zz")
			d.requireUnowned("")
		}
	})
}

// The directory follows the group's list, which changes when the members refresh their source.
func TestDirectory_KnowsPartitionsUntilRemoval(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		const patience = 5 * time.Minute
		var listed atomic.Pointer[[]string]
		listed.Store(&[]string{"0"})
		source := func(context.Context) ([]string, error) { return *listed.Load(), nil }
		f.make("a", source, idleHandler, withAddress).run()
		d := f.openDirectory(f.connect())
		d.awaitOwner("0", "a")

		// The stream gets a partition. It is unknown until the member has refreshed its source.
		listed.Store(&[]string{"0", "1"})
		require.ErrorIs(t, d.doWithin(patience, "1", acceptedBy("a")), ErrUnknownPartition)
		d.awaitOwner("1", "a")
		require.NoError(t, d.doWithin(patience, "1", acceptedBy("a")))

		// The stream loses it again. A request waits for an owner, until the partition has left the group's list.
		listed.Store(&[]string{"0"})
		d.awaitUnowned("1")
		require.ErrorIs(t, d.doWithin(patience, "1", acceptedBy("a")), ErrUnknownPartition)
	})
}

// After any error but ErrNotOwner, the request may have had an effect, so it must not be sent again.
func TestDirectory_DoDoesNotRetryAfterOtherErrors(t *testing.T) {
	simulate(t, 0, func(t *testing.T, f *fleet) {
		f.putOwner("0", "a")
		d := f.openDirectory(f.connect())

		errReset := errors.New("connection reset")
		sends := 0
		err := d.Do(soon(t), "0", func(context.Context, Owner) error {
			sends++
			return errReset
		})

		require.Equal(t, errReset, err)
		require.Equal(t, 1, sends)
	})
}

// A request that times out in flight may have had an effect. ErrNotDelivered would tell the caller that a retry is
// safe.
func TestDirectory_DoDoesNotReportTimedOutRequestAsUndelivered(t *testing.T) {
	simulate(t, 0, func(t *testing.T, f *fleet) {
		f.putOwner("0", "a")
		d := f.openDirectory(f.connect())

		err := d.doWithin(time.Second, "0", func(ctx context.Context, _ Owner) error {
			<-ctx.Done()
			return ctx.Err()
		})

		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.NotErrorIs(t, err, ErrNotDelivered)
	})
}

// Do retries a rejected request with a backoff, but a new owner ends the delay.
func TestDirectory_DoRetriesAsSoonAsOwnerChanges(t *testing.T) {
	simulate(t, 0, func(t *testing.T, f *fleet) {
		f.putOwner("0", "a")
		d := f.openDirectory(f.connect())

		// The owner rejects the request 20 times, so the delay is at its maximum when another member claims the partition.
		sends := 0
		var claimed time.Time
		err := d.Do(soon(t), "0", func(ctx context.Context, owner Owner) error {
			sends++
			if sends == 20 {
				f.putOwner("0", "b")
				claimed = time.Now()
			}
			return acceptedBy("b")(ctx, owner)
		})

		// The very next attempt goes to the new owner.
		require.NoError(t, err)
		require.Equal(t, 21, sends)
		require.Less(t, time.Since(claimed), 10*time.Millisecond)
	})
}

// A directory with the wrong prefix sees an empty group. So the error names the prefix.
func TestDirectory_DoReportsGroupWithoutMembers(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		err := f.openDirectory(f.connect()).requireUndelivered("0")

		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorContains(t, err, `no member has joined under the prefix "/tenure/v1"`)
	})
}

// A request cannot be sent to a member that has not set Options.Address.
func TestDirectory_DoReportsOwnerWithoutAddress(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		d := f.openDirectory(f.connect())
		f.start("a", idleHandler)
		d.awaitOwner("0", "a")

		require.ErrorIs(t, d.requireUndelivered("0"), ErrNoAddress)
	})
}

// Do does not wait for an owner of a partition that is not in the group's list.
func TestDirectory_DoReportsUnknownPartition(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		d := f.openDirectory(f.connect())
		f.start("a", idleHandler)
		d.awaitOwner("0", "a")

		require.ErrorIs(t, d.requireUndelivered("1"), ErrUnknownPartition)
	})
}

// Do waits for an owner of a known partition until its deadline, and then reports what it was waiting for.
func TestDirectory_DoReportsUnownedPartition(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		// The group's only member has left.
		d := f.openDirectory(f.connect())
		a := f.start("a", idleHandler)
		d.awaitOwner("0", "a")
		a.leave()
		d.awaitUnowned("0")

		err := d.requireUndelivered("0")
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorContains(t, err, "it has no owner")
	})
}

// If the owner rejects a request until the deadline, the error names that owner and its address.
func TestDirectory_DoReportsRejectingOwner(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		d := f.openDirectory(f.connect())
		f.putOwner("0", "b")

		err := d.requireUndelivered("0")
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorContains(t, err, `"b" at b:80: not the owner`)
	})
}

// A closed directory is no longer updated, so it must not go on naming owners.
func TestDirectory_CloseEndsWaitingCalls(t *testing.T) {
	simulate(t, 1, func(t *testing.T, f *fleet) {
		f.putOwner("0", "b")
		d := f.openDirectory(f.connect())

		// The directory is closed while Do is retrying.
		time.AfterFunc(time.Second/2, d.Close)
		require.ErrorIs(t, d.requireUndelivered("0"), tenure.ErrClosed)
		d.requireUnowned("0")
	})
}

// Close takes less than a second, even if a request to etcd gets no response.
func TestDirectory_CloseDoesNotWaitForEtcd(t *testing.T) {
	parallelUnlessRealEtcd(t)
	for name, disconnect := range etcdsim.Outages() {
		t.Run(name, func(t *testing.T) {
			simulate(t, 1, func(t *testing.T, f *fleet) {
				client, link := f.simulated.Client()
				d := f.openDirectory(client)

				// A request finds no owner, so the directory keeps trying to read the ownership from etcd.
				disconnect(t, link)
				require.ErrorIs(t, d.Do(soon(t), "0", acceptedBy("a")), ErrNotDelivered)

				began := time.Now()
				d.Close()
				require.Less(t, time.Since(began), time.Second)
			})
		})
	}
}

// One error names every problem, so that the caller can fix them together.
func TestOpenDirectory_ReportsAllInvalidArguments(t *testing.T) {
	t.Parallel()

	_, err := OpenDirectory(soon(t), nil, tenure.NewGroup("chat", "rooms\n"), &DirectoryOptions{Prefix: "/"})

	require.ErrorIs(t, err, tenure.ErrInvalidArgument)
	require.ErrorContains(t, err, "client")
	require.ErrorContains(t, err, "group")
	require.ErrorContains(t, err, "Prefix")
}

// OpenDirectory waits for its first read, and does not return a directory that would report no owners.
func TestOpenDirectory_FailsIfEtcdIsUnreachable(t *testing.T) {
	simulate(t, 0, func(t *testing.T, f *fleet) {
		client, link := f.simulated.Client()
		link.Cut(etcdsim.ToServer)

		_, err := OpenDirectory(soon(t), client, f.group, &DirectoryOptions{Logger: zap.NewNop()})
		require.ErrorIs(t, err, context.DeadlineExceeded)
	})
}

// Other processes must be able to dial a member's address. A listen address would lead each of them to itself.
func TestOptions_RejectsUnusableAddress(t *testing.T) {
	t.Parallel()
	client := etcdtest.NewClient(t, etcdtest.Shared())
	validate := func(address string) error {
		_, err := New(client, tenure.NewGroup("chat", "rooms"), Fixed("0"), idleHandler, &Options{Address: address})
		return err
	}

	for _, usable := range []string{"", "10.0.3.7:8080", "[fd00::7]:80", "https://chat-0.chat:8443\n", "unix:/run/a"} {
		require.NoError(t, validate(usable), usable)
	}

	for _, listen := range []string{":8080", "0.0.0.0:8080", "[::]:8080", "http://:8080", "http://0.0.0.0:80/"} {
		require.ErrorContains(t, validate(listen), "Options.Address", listen)
	}

	for _, malformed := range []string{`"a:80"`, "a :80", "a\xff:80", strings.Repeat("a", 257)} {
		require.ErrorContains(t, validate(malformed), "Options.Address", malformed)
	}
}

func withAddress(o *Options) { o.Address = o.OwnerID + ":80" }

// acceptedBy returns a function for Do whose requests every owner but one rejects.
func acceptedBy(id string) func(context.Context, Owner) error {
	return func(_ context.Context, owner Owner) error {
		if owner.ID != id {
			return ErrNotOwner
		}

		return nil
	}
}

// alwaysRejected is a function for Do whose requests every owner rejects.
func alwaysRejected(context.Context, Owner) error { return ErrNotOwner }

// putOwner puts the ownership of a fictitious owner, and returns what a directory should report.
func (f *fleet) putOwner(partition, id string) Owner {
	f.t.Helper()
	granted, err := f.client.Grant(soon(f.t), 3600)
	require.NoError(f.t, err)

	address := id + ":80"
	value := record.EncodeOwnership(tenure.Ownership{OwnerID: id, Address: address}, "")
	revision := f.put("ownership", partition, string(value), clientv3.WithLease(granted.ID))

	return Owner{ID: id, Address: address, FencingToken: revision}
}

// testDirectory is a directory that is closed when its test ends.
type testDirectory struct {
	*Directory

	t *testing.T
}

func (f *fleet) openDirectory(client *clientv3.Client) testDirectory {
	f.t.Helper()
	return f.openDirectoryWithLog(client, zaptest.NewLogger(f.t, zaptest.Level(zap.WarnLevel)))
}

func (f *fleet) openDirectoryWithLog(client *clientv3.Client, log *zap.Logger) testDirectory {
	f.t.Helper()
	d, err := OpenDirectory(soon(f.t), client, f.group, &DirectoryOptions{Logger: log})
	require.NoError(f.t, err)
	f.t.Cleanup(d.Close)

	return testDirectory{Directory: d, t: f.t}
}

func (d testDirectory) requireOwner(partition string, want Owner) {
	d.t.Helper()
	owner, isOwned := d.Owner(partition)
	require.True(d.t, isOwned, "partition %q", partition)
	require.Equal(d.t, want, owner, "partition %q", partition)
}

func (d testDirectory) requireUnowned(partition string) {
	d.t.Helper()
	owner, isOwned := d.Owner(partition)
	require.False(d.t, isOwned, "partition %q", partition)
	require.Zero(d.t, owner, "partition %q", partition)
}

// awaitOwner waits until the directory names an owner. Unlike Do, it does not make the directory suspect its watch.
func (d testDirectory) awaitOwner(partition, id string) {
	d.t.Helper()
	timeout := time.After(2 * testTimeout)

	for {
		changed := d.owners.Lookup(partition).Changed
		if owner, _ := d.Owner(partition); owner.ID == id {
			return
		}

		select {
		case <-changed:
		case <-timeout:
			d.t.Fatalf("the directory does not name %q as the owner of %s", id, partition)
		}
	}
}

func (d testDirectory) awaitUnowned(partition string) {
	d.t.Helper()
	d.awaitOwner(partition, "")
}

// doWithin calls Do with a timeout.
func (d testDirectory) doWithin(limit time.Duration, partition string, send func(context.Context, Owner) error) error {
	ctx, cancel := context.WithTimeout(d.t.Context(), limit)
	defer cancel()

	return d.Do(ctx, partition, send)
}

// requireUndelivered sends a request that no owner accepts, for up to a second. It requires that Do reports it as not
// delivered, and returns that error.
func (d testDirectory) requireUndelivered(partition string) error {
	d.t.Helper()
	err := d.doWithin(time.Second, partition, alwaysRejected)
	require.ErrorIs(d.t, err, ErrNotDelivered)

	return err
}
