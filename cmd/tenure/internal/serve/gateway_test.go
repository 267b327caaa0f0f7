package serve

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/azcore"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
)

func TestGateway_Claims(t *testing.T) {
	t.Parallel()
	f := realFleet(t)
	ann, bob := f.start("ann", "go"), f.start("bob", "js")
	etag := ann.tryClaim("0", "ann", nil)
	stored, err := f.etcd.Get(f.ctx, "/tenure/v1/example/orders/$default/ownership/0")
	require.NoError(t, err)
	require.Equal(t, azcore.ETag(fmt.Sprintf(`"0x%X"`, stored.Kvs[0].ModRevision)), *etag)
	require.NotZero(t, stored.Kvs[0].Lease)
	require.Regexp(t, `claimed by Go on .* \(process 7\)`, string(stored.Kvs[0].Value))
	require.Contains(t, string(stored.Kvs[0].Value), `"host":"`)

	require.Nil(t, bob.tryClaim("0", "bob", nil))
	require.Nil(t, bob.tryClaim("0", "bob", new(azcore.ETag("0x7FFF"))))
	unconditional := bob.send("PUT "+folder+"ownership/0?comp=metadata", "x-ms-meta-ownerid: bob")
	require.Equal(t, http.StatusPreconditionFailed, unconditional.status, "JavaScript's first claim has no condition")
	require.Equal(t, "ConditionNotMet", unconditional.header.Get("X-Ms-Error-Code"))
	require.Nil(t, bob.tryClaim("0", "", etag), "only the owner's gateway releases a partition")
	require.Equal(t, map[string][]string{"ann": {"0"}}, f.owners())

	bob.take("0", "1")
	require.Nil(t, ann.tryClaim("0", "", ann.list()["0"].ETag), "the partition has another owner by now")
	require.Nil(t, bob.tryClaim("1", "", etag), "a release needs the current etag")
	require.NotNil(t, bob.tryClaim("1", "", bob.list()["1"].ETag))
	require.Equal(t, map[string][]string{"bob": {"0"}}, f.owners())
	bob.stopGateway()
	require.Empty(t, f.owners())
}

func TestCheckpoint_IsFenced(t *testing.T) {
	t.Parallel()
	f := realFleet(t)
	ann, bob := f.start("ann", "go"), f.start("bob", "go")
	ann.take("0")
	require.NoError(t, ann.checkpoint("0", 10))
	bob.requireRejected(11)

	bob.take("0") // while ann is paused
	require.Equal(t, map[string]string{"0": "1000"}, bob.starts())
	require.NoError(t, bob.checkpoint("0", 50))
	ann.requireRejected(11)
	bob.stopGateway()
	ann.requireRejected(12)
	ann.requireRejected(13)

	ann.take("0")
	require.Equal(t, map[string]string{"0": "5000"}, ann.starts())
	ann.requireRejected(14) // from the reader of the first ownership
	require.NoError(t, ann.checkpoint("0", 51))
	require.Equal(t, event(51), f.position())
}

// A sidecar restarts while its program keeps running. It does not know which readers the program still has.
func TestCheckpoint_FencesOldReadersAfterRestart(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		bob := f.start("bob", "go")
		bob.take("0")
		require.NoError(f, bob.checkpoint("0", 50))
		bob.stopGateway()

		ann := f.startSidecar("ann", "go")
		ann.requireRejected(11)
		require.Nil(f, ann.tryClaim("0", "ann", new(azcore.ETag("malformed"))))
		ann.requireRejected(11)
		ann.take("0")
		ann.requireRejected(11)
		require.NoError(f, ann.checkpoint("0", 51))

		require.NoError(f, ann.checkpoint("1", 5), "a program may set a start position")
	})
}

// An operator resets a partition while its reader is open and its sidecar is down.
func TestCheckpoint_ResetDuringSidecarRestartIsReported(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		ann := f.startSidecar("ann", "go")
		ann.take("0")
		ann.read(10, 10)
		ann.stopGateway()
		f.reset("0", event(2))

		// The program claims the partition again, but its old reader must not undo the reset.
		ann = f.startSidecar("ann", "go")
		ann.take("0")
		ann.requireRejected(11)

		require.Equal(f, map[string]string{"0": "200"}, ann.starts())
		ann.read(3, 4)
	})
}

// Java checks that a checkpoint exists before it writes one. That must not count as a reader's start.
func TestCheckpoint_ResetIsReportedOnce(t *testing.T) {
	t.Parallel()
	for language, isRejected := range map[string]bool{"java": true, "net": false} {
		simulate(t, func(f *fleet) {
			p := f.start("ann", language)
			p.take("0")
			f.reset("0", event(3))
			read := p.send("HEAD " + folder + "checkpoint/0")
			require.Equal(f, "3", read.header.Get("X-Ms-Meta-Sequencenumber"))
			require.Equal(f, "300", read.header.Get("X-Ms-Meta-Offset"))
			if isRejected {
				p.requireRejected(40)
			}
			require.NoError(f, p.checkpoint("0", 4))
		})
	}
}

func TestRenewal_WritesNothing(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		ann, bob := f.start("ann", "go"), f.start("bob", "go")
		ann.take("0", "1")
		bob.take("2", "3")
		third := f.start("third", "js")

		// The gateways learn the length of a round from the first one.
		pass(roundTime)
		ann.renew()
		bob.renew()
		pass(2 * time.Second)

		before := f.revision()
		for range 10 {
			pass(roundTime)
			require.Equal(f, []string{"0", "1"}, ann.renew())
			require.Equal(f, []string{"2", "3"}, bob.renew())
			require.Empty(f, ann.expired())
			require.Empty(f, third.expired())
		}
		require.Equal(f, before, f.revision())

		etag := ann.list()["0"].ETag
		bob.take("0")
		require.Nil(f, ann.tryClaim("0", "ann", etag), "only one of two claims with the same etag wins")
	})
}

func TestGateway_DetectsRestartedProgram(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		first := f.startSidecar("first", "js")
		first.take("0", "1", "2")
		first.transport.CloseIdleConnections()
		synctest.Wait()
		first.another("second", accountKey).take("0")
		require.Equal(f, map[string][]string{"second": {"0"}}, f.owners())
	})
}

// Two Processors of one process share a gateway, and close their connections after each request.
func TestGateway_ProcessorsWithoutKeepAliveAreNoRestart(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		ann, bob := f.start("ann", "js").withoutKeepAlive("ann", "bob")

		// A parent would have seen its program exit, so it releases nothing.
		ann.take("0", "1")
		pass(roundTime / 2)
		bob.take("2", "3")
		require.Equal(f, map[string][]string{"ann": {"0", "1"}, "bob": {"2", "3"}}, f.owners())
		require.Equal(f, 1, f.logs.FilterMessageSnippet("several Processors share").Len())
	})
}

// A sidecar cannot tell the second of these Processors from a restart of the first, but it errs only once.
func TestGateway_SidecarTakesSecondProcessorForRestartOnce(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		ann, bob := f.startSidecar("ann", "js").withoutKeepAlive("ann", "bob")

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

// withoutKeepAlive returns two programs on the same gateway that use a new connection for each request.
func (p *program) withoutKeepAlive(firstOwner, secondOwner string) (first, second *program) {
	first, second = p.another(firstOwner, accountKey), p.another(secondOwner, accountKey)
	first.transport.DisableKeepAlives = true
	second.transport.DisableKeepAlives = true

	return first, second
}

// etcd is unreachable for longer than the TTL and the expiration interval, and one gateway reconnects before the other.
func TestGateway_SurvivesOutage(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		f.withPartitions(4)
		ann, bob := f.start("ann", "go"), f.start("bob", "go")
		ann.take("0", "1")
		bob.take("2", "3")
		require.NoError(f, ann.checkpoint("0", 1))
		ann.renew()
		for _, link := range f.links {
			link.Cut(etcdsim.ToServer)
		}
		renewed, written := make(chan []string, 2), make(chan error, 1)
		go func() { written <- ann.checkpoint("0", 2) }()
		go func() { renewed <- ann.renew() }()
		go func() { renewed <- bob.renew() }()
		pass(2 * time.Minute)
		require.Empty(f, f.owners())
		require.Empty(f, renewed, "requests wait")

		f.links[0].Heal()
		require.Equal(f, []string{"0", "1"}, <-renewed)
		require.NoError(f, <-written)
		require.Equal(f, "bob", ann.list()["2"].OwnerID)
		pass(f.options.TTL + time.Second)
		require.Equal(f, []string{"0", "1", "2", "3"}, ann.renew(), "bob did not come back in time")
		f.links[1].Heal()
		<-renewed
	})
}

func TestGateway_HidesUnclaimablePartitions(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		f.reset("no offset", tenure.At(7))
		f.reset("no number", tenure.AtOffset("700"))
		ann, bob := f.start("ann", "js"), f.start("bob", "js")
		ann.take("0", "1")
		bob.take("no number")
		require.Equal(f, map[string]string{"no number": "700"}, ann.starts())
		require.Nil(f, ann.tryClaim("no offset", "ann", nil))
		require.Equal(f, "bob", ann.list()["no offset"].OwnerID, "it counts for the owner with the fewest partitions")
		before := f.revision()
		require.Nil(f, ann.tryClaim("no offset", "ann", nil))
		require.Equal(f, before, f.revision())

		java := f.start("cat", "java")
		java.take("no offset")
		listed := java.send("GET /tenure/c?restype=container&comp=list&prefix=example/orders/$default/checkpoint/")
		require.Contains(f, listed.body, "<Metadata><sequencenumber>7</sequencenumber></Metadata>")
		require.Nil(f, bob.tryClaim("no offset", "bob", bob.list()["no offset"].ETag))
		require.Contains(f, f.owners(), "cat", "a client that cannot start there must not displace the owner")
		java.stopGateway()
		f.reset("no offset", event(7))
		require.NotContains(f, ann.list(), "no offset")
		ann.take("no offset")
	})
}

func TestGateway_Drains(t *testing.T) {
	t.Parallel()
	for _, disconnects := range []bool{true, false} {
		simulate(t, func(f *fleet) {
			p := f.startWith("ann", "go", GatewayOptions{DrainTimeout: 20 * time.Second})
			p.take("0")
			p.transport.CloseIdleConnections() // The client still owns a partition.
			began, stopped := time.Now(), make(chan struct{})
			go func() {
				defer close(stopped)
				p.stopGateway()
			}()
			pass(5 * time.Second)
			require.NoError(f, p.checkpoint("0", 1))
			if disconnects {
				p.tryClaim("0", "", p.list()["0"].ETag)
				p.transport.CloseIdleConnections()
			}
			<-stopped
			require.Equal(f, disconnects, time.Since(began) < 10*time.Second)
			require.Empty(f, f.owners())
		})
	}
}

// A program that ignores the gateway's connection string would silently stay on Blob storage.
func TestGateway_WarnsIfUnused(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		f.start("ann", "go").take("0")
		f.start("bob", "go")
		pass(2 * unusedAfter)
		require.Equal(f, 1, f.logs.FilterMessageSnippet("no checkpoint store has connected").Len())
	})
}

// These are the other requests of the SDKs and of the products that use them, and invalid ones. None changes anything.
func TestGateway_Responses(t *testing.T) {
	t.Parallel()
	const checkpoint, ownership = folder + "checkpoint/0", folder + "ownership/1"
	const list = "GET /tenure/c?restype=container&comp=list&include=metadata&prefix="
	const position, owner = "x-ms-meta-sequencenumber: 9", "x-ms-meta-ownerid: ann"
	const stale = "x-ms-date: Mon, 02 Jan 1995 15:04:05 GMT"
	long := strings.Repeat("x", 1025)
	simulate(t, func(f *fleet) {
		p := f.start("ann", "go")
		p.take("0")
		require.NoError(f, p.checkpoint("0", 7))
		before := f.revision()
		for _, test := range []struct {
			request string
			headers []string
			status  int
			body    string
		}{
			{"PUT /tenure/c?restype=container", nil, 201, ""},
			{"GET /tenure/c?restype=container", nil, 200, ""},
			{list, nil, 200, "<Blobs></Blobs>"},
			{list + "EXAMPLE/orders/$Default/checkpoint/", nil, 200, "<Name>EXAMPLE/orders/$Default/checkpoint/0</Name>"},
			{list + "example/orders/$default/ownership", nil, 200, "<Name>example/orders/$default/ownership/0</Name>"},
			{list + "example/orders/$default/checkpoint/1", nil, 200, "<Blobs></Blobs>"},
			{"PUT /tenure/c/EventProcessorPermissionCheck/1", nil, 201, ""},
			{"DELETE /tenure/c/EventProcessorPermissionCheck/1", nil, 202, ""},
			{"HEAD " + ownership, nil, 200, ""},
			{"GET " + checkpoint, nil, 200, ""},
			{"GET " + folder + "checkpoint/1", nil, 404, "BlobNotFound"},
			{"GET " + folder + "0", nil, 404, "BlobNotFound"},

			{"GET /tenure?comp=list", nil, 400, "account operations"},
			{"DELETE /tenure/c?restype=container", nil, 400, "can only be created"},
			{"PUT /tenure/c/locks/host?comp=lease", nil, 400, "blob leases"},
			{"PUT /tenure/c/$Default/0", []string{"body: {}"}, 400, "blob contents"},
			{"PUT /tenure/c/other", nil, 400, "only serves the checkpoint stores"},
			{"PUT " + checkpoint, []string{position, "body: {}"}, 400, "blob contents"},
			{"PUT " + checkpoint + "?comp=block", []string{position}, 400, "comp=block"},
			{"PUT " + checkpoint, []string{position, "If-Match: 0x1"}, 400, "If-Match is not supported"},
			{"PUT " + checkpoint, []string{"x-ms-meta-sequencenumber: 1.5"}, 400, "64-bit integer"},
			{"PUT " + checkpoint, []string{"x-ms-meta-sequencenumber: None", "x-ms-meta-offset: None"}, 400, "no position"},
			{"PUT " + checkpoint, []string{"x-ms-meta-offset: " + long}, 400, "at most 1024 bytes"},
			{"PUT " + checkpoint + long, []string{position}, 400, "at most 1024 bytes"},
			{"PUT " + checkpoint, []string{position, stale}, 403, "x-ms-date"},
			{"PUT " + checkpoint, []string{position, "x-ms-meta-more: " + strings.Repeat(long, 32)}, 431, ""},
			{"DELETE " + checkpoint, nil, 400, "not supported"},

			// Python takes any other status for a successful claim.
			{"PUT " + ownership, []string{owner, "If-Match: *"}, 412, "want an etag"},
			{"PUT " + ownership, []string{owner + long}, 412, "at most 1024 bytes"},
			{"PUT " + ownership, []string{owner, "body: {}"}, 412, "blob contents"},
			{"PUT " + ownership, []string{owner, stale}, 412, "x-ms-date"},
		} {
			got := p.send(test.request, test.headers...)
			require.Equal(f, test.status, got.status, "%.100s: %s", test.request, got.body)
			require.Contains(f, got.body, test.body, "%.100s", test.request)
		}
		stranger := p.another("ann", "another key")
		require.Equal(f, http.StatusForbidden, stranger.send("PUT "+checkpoint, position).status)
		require.Equal(f, http.StatusForbidden, stranger.send(list).status)
		require.Equal(f, before, f.revision())
	})
}

func TestGateway_Limits(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		p := f.start("ann", "go")
		p.take("0")
		for _, group := range numbers(1, maxGroups) {
			require.Equal(f, http.StatusNotFound, p.send("GET /tenure/c/ns/hub/"+group+"/checkpoint/0").status)
		}
		refused := p.send("GET /tenure/c/ns/hub/last/checkpoint/0")
		require.Equal(f, http.StatusBadRequest, refused.status)
		require.Contains(f, refused.body, "256 consumer groups")
		require.NoError(f, p.checkpoint("0", 1))
	})

	c := &blobClient{groups: make(map[tenure.Group]*blobGroup)}
	claim := func(id string) error {
		return c.admit(&blobRequest{Operation: opClaim, Group: testGroup, PartitionID: id})
	}
	for _, id := range numbers(0, maxPartitions) {
		require.NoError(t, claim(id))
	}
	require.ErrorContains(t, claim("last"), "4096 partitions")
	require.NoError(t, claim("0"))
}

func TestGateway_UnauthenticatedCannotEvictProgram(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		p := f.start("ann", "js")
		p.take("0")
		var oldest net.Conn
		for range maxGatewayConnections + 1 {
			conn, err := p.listener.dial(f.ctx, "", "")
			require.NoError(f, err)
			oldest = cmp.Or(oldest, conn)
		}
		synctest.Wait()
		_, err := oldest.Write([]byte("G"))
		require.ErrorIs(f, err, io.ErrClosedPipe)
		p.another("bob", accountKey).take("1")
		require.Contains(f, f.owners(), "ann", "a closed connection would look like a restart")
	})
}

func TestGateway_ListensOnlyOnLoopback(t *testing.T) {
	t.Parallel()
	_, err := ListenLoopback(t.Context(), ":0")
	require.ErrorContains(t, err, "cannot fence")
	listener, err := ListenLoopback(t.Context(), "localhost:0")
	require.NoError(t, err)
	require.NoError(t, listener.Close())
}

func TestGateway_PanicFailsOneRequest(t *testing.T) {
	t.Parallel()
	simulate(t, func(f *fleet) {
		f.options.Hub = func(context.Context, tenure.Group) string { panic("a defect") }
		p := f.start("ann", "go")

		_, err := p.store.ListCheckpoints(f.ctx, "Example:5671", "Orders", "$Default", nil)
		require.ErrorContains(f, err, "an internal error")

		p.take("0")
	})
}
