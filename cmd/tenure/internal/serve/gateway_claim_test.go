package serve

import (
	"fmt"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/azcore"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
)

// A claim through the gateway is an ownership record on the gateway's lease, with the conditions of Blob storage. The
// steps share one real etcd, and follow a partition from its first claim until its last owner stops.
func TestGateway_Claims(t *testing.T) {
	t.Parallel()
	f := realFleet(t)
	ann := f.start("ann", "go")
	bob := f.start("bob", "js")

	// The first claim wins. Its etag is the record's ModRevision, and the record names the client, whose ID is random.
	etag := ann.tryClaim("0", "ann", nil)
	stored, err := f.etcd.Get(f.ctx, "/tenure/v1/example/orders/$default/ownership/0")
	require.NoError(t, err)

	ownership := stored.Kvs[0]
	require.Equal(t, azcore.ETag(fmt.Sprintf(`"0x%X"`, ownership.ModRevision)), *etag)
	require.NotZero(t, ownership.Lease)
	require.Regexp(t, `claimed by Go on .* \(process 7\)`, string(ownership.Value))
	require.Contains(t, string(ownership.Value), `"host":"`)

	// Another client loses without an etag, and with a wrong one.
	require.Nil(t, bob.tryClaim("0", "bob", nil))
	require.Nil(t, bob.tryClaim("0", "bob", new(azcore.ETag("0x7FFF"))))

	// JavaScript's first claim has no condition at all, and loses too.
	unconditional := bob.send("PUT "+folder+"ownership/0?comp=metadata", "x-ms-meta-ownerid: bob")
	require.Equal(t, http.StatusPreconditionFailed, unconditional.status)
	require.Equal(t, "ConditionNotMet", unconditional.header.Get("X-Ms-Error-Code"))

	// Even with the right etag, only the owner's gateway releases a partition.
	require.Nil(t, bob.tryClaim("0", "", etag))
	require.Equal(t, map[string][]string{"ann": {"0"}}, f.owners())

	// The listed etag steals the partition, and its former owner can no longer release it.
	bob.take("0", "1")
	require.Nil(t, ann.tryClaim("0", "", ann.list()["0"].ETag))

	// The owner's own release needs the current etag.
	require.Nil(t, bob.tryClaim("1", "", etag))
	require.NotNil(t, bob.tryClaim("1", "", bob.list()["1"].ETag))
	require.Equal(t, map[string][]string{"bob": {"0"}}, f.owners())

	// The remaining ownership ends with the gateway.
	bob.stopGateway()
	require.Empty(t, f.owners())
}

// The lease keeps an ownership, so a punctual renewal only reads. A group at rest causes no writes in etcd.
func TestRenewal_WritesNothing(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		ann := f.start("ann", "go")
		bob := f.start("bob", "go")
		ann.take("0", "1")
		bob.take("2", "3")
		idle := f.start("idle", "js")

		// The gateways learn the length of a round from the first one.
		pass(roundTime)
		ann.renew()
		bob.renew()
		pass(2 * time.Second)

		// For longer than the expiration interval, all renewals win, and no client sees an ownership expire.
		before := f.revision()
		for range 10 {
			pass(roundTime)
			require.Equal(f, []string{"0", "1"}, ann.renew())
			require.Equal(f, []string{"2", "3"}, bob.renew())
			require.Empty(f, ann.expired())
			require.Empty(f, idle.expired())
		}

		require.Equal(f, before, f.revision())

		// A renewal is still conditional: it loses if another client has used the same etag first.
		etag := ann.list()["0"].ETag
		bob.take("0")
		require.Nil(f, ann.tryClaim("0", "ann", etag))
	})
}

// A sidecar's lease outlives its program. After a restart, the old owner ID's partitions would stay owned and unread.
func TestGateway_DetectsRestartedProgram(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		first := f.startSidecar("first", "js")
		first.take("0", "1", "2")

		// The program crashes, which closes its connections.
		first.transport.CloseIdleConnections()
		synctest.Wait()

		// Its first claim under a new owner ID releases all partitions of the old one.
		second := first.another("second", accountKey)
		second.take("0")
		require.Equal(f, map[string][]string{"second": {"0"}}, f.owners())
	})
}

// A gateway that is the program's parent would have seen it exit. So a new owner ID is a second Processor, even if the
// first has no connection open: the gateway warns, and releases nothing.
func TestGateway_ProcessorsWithoutKeepAliveAreNoRestart(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		ann, bob := f.start("ann", "js").withoutKeepAlive("ann", "bob")

		ann.take("0", "1")
		pass(roundTime / 2)
		bob.take("2", "3")

		require.Equal(f, map[string][]string{"ann": {"0", "1"}, "bob": {"2", "3"}}, f.owners())
		require.Equal(f, 1, f.logs.FilterMessageSnippet("several Processors share").Len())
	})
}

// If Processors close their connections after each request, a sidecar cannot tell a second one from a restart of the
// first. It errs only once, or the two would release each other's partitions in every round.
func TestGateway_SidecarTakesSecondProcessorForRestartOnce(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		ann, bob := f.startSidecar("ann", "js").withoutKeepAlive("ann", "bob")

		// The rounds of the two Processors alternate.
		for range 5 {
			ann.take("0", "1")
			pass(roundTime / 2)
			bob.take("2", "3")
			pass(roundTime / 2)
		}

		require.Equal(f, map[string][]string{"ann": {"0", "1"}, "bob": {"2", "3"}}, f.owners())
		require.Equal(f, 1, f.logs.FilterMessageSnippet("client restarted").Len())
	})
}

// During a long outage of etcd, all leases expire while the programs keep reading. The first gateway to reconnect gives
// the others one TTL to reclaim their partitions.
func TestGateway_SurvivesOutage(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		f.withPartitions(4)
		ann := f.start("ann", "go")
		bob := f.start("bob", "go")
		annsLink := f.links[0]
		bobsLink := f.links[1]

		ann.take("0", "1")
		bob.take("2", "3")
		require.NoError(f, ann.checkpoint("0", 1))
		ann.renew()

		// etcd becomes unreachable, and the programs go on with a checkpoint and their next rounds.
		annsLink.Cut(etcdsim.ToServer)
		bobsLink.Cut(etcdsim.ToServer)
		written := ann.startCheckpoint("0", 2)
		annsRound := ann.startRenewal()
		bobsRound := bob.startRenewal()

		// The outage outlasts the TTL and the expiration interval. Requests wait, because an error stops Go's Processor.
		pass(2 * time.Minute)
		require.Empty(f, f.owners())
		require.Empty(f, annsRound)
		require.Empty(f, bobsRound)

		// One gateway reconnects. Its requests succeed, and it still lists the other's partitions as owned.
		annsLink.Heal()
		require.Equal(f, []string{"0", "1"}, <-annsRound)
		require.NoError(f, <-written)
		require.Equal(f, "bob", ann.list()["2"].OwnerID)

		// The other gateway does not return within the TTL, so its partitions move.
		pass(f.options.TTL + time.Second)
		require.Equal(f, []string{"0", "1", "2", "3"}, ann.renew())

		// When it does return, its program gets a response too.
		bobsLink.Heal()
		<-bobsRound
	})
}

// JavaScript needs an offset to start a reader. If a partition without one were listed as unowned, the SDK would try to
// claim it in every round.
func TestGateway_HidesUnclaimablePartitions(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		f.reset("no offset", tenure.At(7))
		f.reset("no number", tenure.AtOffset("700"))
		ann := f.start("ann", "js")
		bob := f.start("bob", "js")
		ann.take("0", "1")

		// An offset alone is enough. The checkpoint that lacks one is not listed.
		bob.take("no number")
		require.Equal(f, map[string]string{"no number": "700", "no offset": "-1"}, ann.starts())

		// After a failed claim, the partition is listed with the owner that has the fewest.
		require.Nil(f, ann.tryClaim("no offset", "ann", nil))
		require.Equal(f, "bob", ann.list()["no offset"].OwnerID)

		// Another attempt costs no write.
		before := f.revision()
		require.Nil(f, ann.tryClaim("no offset", "ann", nil))
		require.Equal(f, before, f.revision())

		// Java can start at a sequence number, so it gets both the partition and its checkpoint.
		java := f.start("cat", "java")
		java.take("no offset")
		listed := java.send("GET /tenure/checkpoints?restype=container&comp=list&include=metadata" +
			"&prefix=example/orders/$default/checkpoint/")
		require.Contains(f, listed.body, "<Metadata><sequencenumber>7</sequencenumber></Metadata>")

		// A client that cannot start there must not displace that owner.
		require.Nil(f, bob.tryClaim("no offset", "bob", bob.list()["no offset"].ETag))
		require.Contains(f, f.owners(), "cat")

		// Java stops, and an operator adds the offset. The partition is no longer hidden.
		java.stopGateway()
		f.reset("no offset", event(7))
		require.NotContains(f, ann.list(), "no offset")
		ann.take("no offset")
	})
}

// withoutKeepAlive returns two programs on the same gateway that use a new connection for each request.
func (p *program) withoutKeepAlive(firstOwner, secondOwner string) (first, second *program) {
	first = p.another(firstOwner, accountKey)
	first.transport.DisableKeepAlives = true

	second = p.another(secondOwner, accountKey)
	second.transport.DisableKeepAlives = true

	return first, second
}

// startCheckpoint writes a checkpoint in the background, and returns the channel that receives the result.
func (p *program) startCheckpoint(id string, n int64) <-chan error {
	written := make(chan error, 1)
	go func() { written <- p.checkpoint(id, n) }()

	return written
}

// startRenewal runs a round of renewals in the background, and returns the channel that receives what it has won.
func (p *program) startRenewal() <-chan []string {
	won := make(chan []string, 1)
	go func() { won <- p.renew() }()

	return won
}
