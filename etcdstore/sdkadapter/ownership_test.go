package sdkadapter_test

import (
	"math"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/azcore"
	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/integration/testkit/processtest"
	"github.com/tenure-go/tenure/internal/record"
)

// A Processor that has nothing to claim still calls the store.
func TestClaimOwnership_AcceptsNoClaims(t *testing.T) {
	t.Parallel()
	p := start(t)

	require.Empty(t, p.claim())
	require.Empty(t, p.claim([]azeventhubs.Ownership{}...))
}

// The SDK's own store tests expect that each claim returns the ownership with a new ETag and a time, and that a listing
// agrees with it.
func TestClaimOwnership_SeveralRounds(t *testing.T) {
	t.Parallel()
	p := start(t)
	require.Empty(t, p.listOwnership())

	etag := new(azcore.ETag(""))
	for range 5 {
		// The claim wins with the ETag of the previous round.
		claim := p.ownership("owner", "100")
		claim.ETag = etag
		won := p.claim(claim)
		require.Len(t, won, 1)
		require.NotNil(t, won[0].ETag)
		require.NotEqual(t, *etag, *won[0].ETag)
		require.NotZero(t, won[0].LastModifiedTime)

		// Apart from the ETag and the time, the result is the claim.
		want := claim
		want.ETag = won[0].ETag
		want.LastModifiedTime = won[0].LastModifiedTime
		require.Equal(t, want, won[0])

		// The listing differs from it at most in the time.
		listed := p.listOwnership()
		require.Len(t, listed, 1)
		require.NotZero(t, listed[0].LastModifiedTime)
		want.LastModifiedTime = listed[0].LastModifiedTime
		require.Equal(t, want, listed[0])

		etag = listed[0].ETag
	}

	// A listed ownership is a valid claim as it is.
	won := p.claim(p.listOwnership()...)
	require.Len(t, won, 1)
	require.NotEqual(t, *etag, *won[0].ETag)
}

// An empty ETag means the same as a nil one: the claim wins only if there is no record, even against its own owner's.
func TestClaimOwnership_EmptyETagIsNoETag(t *testing.T) {
	t.Parallel()
	p := start(t)
	withNil := p.ownership("ann", "0")
	withEmpty := withNil
	withEmpty.ETag = new(azcore.ETag(""))

	require.Len(t, p.claim(withEmpty), 1)

	require.Empty(t, p.claim(withEmpty))
	require.Empty(t, p.claim(withNil))
}

// Only the exact ETag steals a partition. Any other loses without an error, even a wildcard or another spelling of it.
func TestClaimOwnership_LosesWithBadETag(t *testing.T) {
	t.Parallel()
	p := start(t)
	owned := p.claim(p.ownership("ann", "owned"))[0]

	for _, etag := range []string{
		"abc", "non-matching-etag", "007", "+7", "-1", "1e3", "0", "*", `"1"`, "1", " ", strconv.Itoa(math.MaxInt64),
		strconv.FormatUint(math.MaxUint64, 10), "0" + string(*owned.ETag), string(azcore.ETagAny),
	} {
		claim := p.ownership("bob", "owned")
		claim.ETag = new(azcore.ETag(etag))
		require.Empty(t, p.claim(claim), "%q", etag)
	}

	// The record is unchanged.
	listed := p.listOwnership()[0]
	require.Equal(t, "ann", listed.OwnerID)
	require.Equal(t, *owned.ETag, *listed.ETag)
}

// The SDK's ETags are pointers. The adapter must neither write through the caller's, nor share one between results.
func TestClaimOwnership_DoesNotModifyInput(t *testing.T) {
	t.Parallel()
	p := start(t)
	etag := azcore.ETag("")
	claims := []azeventhubs.Ownership{p.ownership("ann", "0"), p.ownership("ann", "1")}
	claims[1].ETag = &etag

	won := p.claim(claims...)
	require.Len(t, won, 2)

	require.Nil(t, claims[0].ETag)
	require.Same(t, &etag, claims[1].ETag)
	require.Empty(t, etag)
	require.True(t, claims[0].LastModifiedTime.IsZero())
	require.NotSame(t, won[0].ETag, won[1].ETag)
}

// A Processor that closes claims all its ownerships with an empty owner ID. That frees only those that it still has.
func TestClaimOwnership_Relinquishes(t *testing.T) {
	t.Parallel()
	p := start(t)

	// One of two partitions is stolen.
	owned := p.claim(p.ownership("ann", "0"), p.ownership("ann", "1"))
	p.claim(as("bob", owned[1]))

	// The Processor closes. The stolen partition stays with its new owner.
	relinquished := p.claim(as("", owned[0]), as("", owned[1]))
	require.Len(t, relinquished, 1)
	require.Empty(t, relinquished[0].OwnerID)
	require.NotEmpty(t, *relinquished[0].ETag)
	require.Equal(t, "bob", p.listOwnership()[1].OwnerID)

	// The other one is listed without an owner, and can be claimed.
	unowned := p.listOwnership()[0]
	require.Empty(t, unowned.OwnerID)

	won := p.claim(as("new owner!", unowned))
	require.Len(t, won, 1)
	require.Equal(t, "new owner!", won[0].OwnerID)
}

// Other owners' records are dated when the response arrives. If the time of the request counted, the SDK would take
// them for expired after a slow listing.
func TestListOwnership_DelayDoesNotAgeRecords(t *testing.T) {
	t.Parallel()
	cluster := etcdtest.Start(t)
	member := processtest.Start(t, cluster.Endpoints(), nil)
	p := startOn(t, cluster.Endpoints(), nil)
	_, err := member.Store.Claim(t.Context(), record.FoldGroup(p.group), "member", []string{"0"}, nil)
	require.NoError(t, err)

	// A listing starts while etcd is down, and waits for a while.
	cluster.Node(0).Stop()
	awaitListing := p.startListing()
	p.requireUnanswered()

	// etcd returns, and the listing with it.
	restarted := time.Now()
	cluster.Node(0).Restart()
	listed := awaitListing()

	require.Len(t, listed, 1)
	require.False(t, listed[0].LastModifiedTime.Before(restarted), "dated %v, but etcd was down until %v",
		listed[0].LastModifiedTime, restarted)
}

// The store does not know the Processor's expiration interval. It lists an ownership that is not renewed with its age,
// in every process, so that the Processors take it over as they do on Blob storage.
func TestListOwnership_AgesWithoutRenewals(t *testing.T) {
	t.Parallel()
	hung := start(t)
	other := start(t)
	owned := hung.claim(hung.ownership("ann", "0"))

	// The Processor stops renewing. Its process still lists the ownerships, as a health check would, to no effect.
	require.Eventually(t, func() bool {
		return hung.listsAsOlderThan(5*time.Second) && other.listsAsOlderThan(5*time.Second)
	}, harness.Timeout, 50*time.Millisecond)
	require.Equal(t, "ann", other.listOwnership()[0].OwnerID)

	// The Processor was only slow. Its renewal wins, and the ownership is new again.
	renewed := time.Now()
	require.Len(t, hung.claim(owned...), 1)
	require.WithinRange(t, other.listOwnership()[0].LastModifiedTime, renewed.Add(-2*time.Second), time.Now())
}

// startListing lists the ownerships in the background. await returns them, and requires that there was no error.
func (p *process) startListing() (await func() []azeventhubs.Ownership) {
	var listed []azeventhubs.Ownership
	var err error
	var listing sync.WaitGroup

	started := make(chan struct{})
	listing.Go(func() {
		close(started)
		listed, err = p.tryListOwnership(p.t.Context())
	})
	<-started

	return func() []azeventhubs.Ownership {
		listing.Wait()
		require.NoError(p.t, err)

		return listed
	}
}

// listsAsOlderThan reports whether the process lists the group's only ownership with more than the given age.
func (p *process) listsAsOlderThan(age time.Duration) bool {
	listed, err := p.tryListOwnership(p.t.Context())

	return assert.NoError(p.t, err) && assert.Len(p.t, listed, 1) && time.Since(listed[0].LastModifiedTime) > age
}
