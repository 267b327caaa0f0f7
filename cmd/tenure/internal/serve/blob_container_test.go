package serve

import (
	"context"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
)

const listOwnershipsOfAudit = "GET /tenure/audit?restype=container&comp=list&include=metadata" +
	"&prefix=example/orders/$default/ownership/"

// inAudit returns the path of one of the group's blobs in the container "audit".
func inAudit(name string) string { return strings.Replace(folder, "checkpoints", "audit", 1) + name }

func TestContainer_SecondOneMayOnlyReadCheckpoints(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		ann := f.start("ann", "go")
		ann.take("0")
		require.NoError(f, ann.checkpoint("0", 7))
		ann.stopGateway()

		// Another application can look at the checkpoint.
		audit := f.start("audit", "go")
		require.Equal(f, http.StatusOK, audit.send("GET "+inAudit("checkpoint/0")).status)
		f.requireNoWarnings()

		// It cannot take the group's events, and learns why.
		listed := audit.send(listOwnershipsOfAudit)
		require.Equal(f, http.StatusBadRequest, listed.status)
		require.Contains(f, listed.body, "its own consumer group")

		claimed := audit.send("PUT "+inAudit("ownership/1"), "x-ms-meta-ownerid: audit", "If-None-Match: *")
		require.Equal(f, http.StatusPreconditionFailed, claimed.status)

		written := audit.send("PUT "+inAudit("checkpoint/0"), "x-ms-meta-sequencenumber: 9")
		require.Equal(f, http.StatusBadRequest, written.status)

		// The first application continues where it has stopped.
		bob := f.start("bob", "go")
		bob.take("0", "1")
		require.Equal(f, map[string]string{"0": "700"}, bob.starts())
	})
}

func TestContainer_OverwrittenRecordLocksNoFleetOut(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		// Behind an earlier version, the fleet has run, and then a tool has set a checkpoint.
		for _, value := range []string{`{"name":"checkpoints"}`, `{"name":"audit"}`} {
			_, err := f.etcd.Put(f.ctx, groupKeys+"control/container", value)
			require.NoError(f, err)
		}

		// The group belongs to the next container that writes.
		f.start("ann", "go").take("0")
		require.Equal(f, http.StatusBadRequest, f.start("audit", "go").send(listOwnershipsOfAudit).status)
	})
}

func TestContainer_LoserOfRaceReleasesItsClaim(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		// Another container gets the group while Ann's first claim is in progress.
		f.options.BeforeClaim = func(ctx context.Context, _ tenure.Group) error {
			_, err := f.etcd.Put(ctx, groupKeys+"control/container", `{"name":"audit"}`)
			return err
		}

		require.Nil(f, f.start("ann", "go").tryClaim("0", "ann", nil))

		owned, err := f.etcd.Get(f.ctx, groupKeys+"ownership/0")
		require.NoError(f, err)
		require.Empty(f, owned.Kvs)
	})
}

// A release has another container. If its pods were ready, a rollout would replace all that can read events.
func TestContainer_RefusedProgramIsNotReady(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		f.start("ann", "go").take("0")

		audit := f.start("audit", "go")
		require.Equal(f, http.StatusBadRequest, audit.send(listOwnershipsOfAudit).status)

		_, err := audit.server.Ready()
		require.ErrorContains(f, err, "its own consumer group")

		// If that was only a tool, it does not keep the pod unready.
		pass(refusalLife)
		_, err = audit.server.Ready()
		require.NoError(f, err)
	})
}

func TestContainer_StaysBoundAfterEtcdHasLostItsData(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		ann := f.start("ann", "go")
		ann.take("0")
		require.NoError(f, ann.checkpoint("0", 7))

		f.wipe()
		pass(time.Minute)
		ann.take("0")
		require.NoError(f, ann.checkpoint("0", 8))

		// Otherwise the other application gets the group, and each restarted process of the first one is refused.
		require.Equal(f, http.StatusBadRequest, f.start("audit", "go").send(listOwnershipsOfAudit).status)
	})
}

func TestContainer_IsReadOncePerLease(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		ann := f.start("ann", "go")
		ann.take("0")
		require.NoError(f, ann.checkpoint("0", 7))

		// The delay applies in both directions, so a checkpoint has time for only one request.
		const delay = 100 * time.Millisecond
		f.links[0].Delay(delay)

		began := time.Now()
		require.NoError(f, ann.checkpoint("0", 8))
		require.Less(f, time.Since(began), 3*delay)
	})
}
