package serve

import (
	"context"
	"encoding/base64"
	"errors"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/azcore"
	"github.com/Azure/azure-sdk-for-go/sdk/azcore/policy"
	"github.com/Azure/azure-sdk-for-go/sdk/azcore/runtime"
	"github.com/Azure/azure-sdk-for-go/sdk/azcore/streaming"
	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	sdkstore "github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2/checkpoints"
	"github.com/Azure/azure-sdk-for-go/sdk/storage/azblob/container"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdsim"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/internal/background"
)

func TestMain(m *testing.M) { etcdtest.Main(m) }

const (
	accountKey = "0123456789abcdef"

	// folder is where the blobs of the tests' group are, as its clients spell it.
	folder = "/tenure/checkpoints/Example:5671/Orders/$Default/"

	// roundTime is the default interval of the Go SDK's Processor.
	roundTime = 10 * time.Second

	// noTelemetry is the language of a program that sends no User-Agent.
	noTelemetry = "no telemetry"
)

var testGroup = tenure.Group{Namespace: "example", Stream: "orders", Name: "$default"}

// fleet is a consumer group whose programs each have a gateway.
type fleet struct {
	*testing.T

	ctx     context.Context
	connect func() *clientv3.Client
	etcd    *clientv3.Client
	tool    *etcdstore.Store
	links   []*etcdsim.Link // of the gateways, in a simulation
	wipe    func()          // replaces etcd by an empty one, in a simulation
	options Options         // for the next gateway
	logs    *observer.ObservedLogs
}

func newFleet(ctx context.Context, t *testing.T, etcd *clientv3.Client) *fleet {
	t.Helper()
	core, logs := observer.New(zap.InfoLevel)
	f := &fleet{T: t, ctx: ctx, etcd: etcd, logs: logs, options: Options{Logger: zap.New(core), TTL: 30 * time.Second}}
	f.tool = f.newStore(etcd)
	return f
}

// realFleet returns a fleet on a real etcd.
func realFleet(t *testing.T) *fleet {
	t.Helper()
	f := newFleet(t.Context(), t, etcdtest.Start(t).Client(t))
	f.connect = func() *clientv3.Client { return f.etcd }
	return f
}

// simulate runs a test in virtual time, on a simulated etcd.
func simulate(t *testing.T, test func(*fleet)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		// net/http lingers for 500 ms before it closes a connection with an unread request. The bubble must outlast that.
		t.Cleanup(func() { pass(time.Second) })

		etcd := etcdsim.New(t, 1)
		direct, _ := etcd.Client()
		f := newFleet(t.Context(), t, direct)
		f.options.Clock = testkit.Clock()
		empty := etcd.Snapshot()
		f.wipe = func() {
			etcd.Stop()
			etcd.RestoreWithBump(empty, 0)
			etcd.Start()
		}
		f.connect = func() *clientv3.Client {
			client, link := etcd.Client()
			f.links = append(f.links, link)
			return client
		}
		test(f)
	})
}

// pass lets virtual time pass.
func pass(d time.Duration) {
	time.Sleep(d) //nolint:forbidigo // It advances the clock of a synctest bubble.
}

func (f *fleet) newStore(client *clientv3.Client) *etcdstore.Store {
	f.Helper()
	store, err := etcdstore.NewWithKeeper(client, nil, &etcdstore.Options{Logger: f.options.Logger})
	require.NoError(f, err)
	f.Cleanup(func() { require.NoError(f, store.Close(context.WithoutCancel(f.ctx))) })
	return store
}

// withPartitions tells the next gateways the group's partitions.
func (f *fleet) withPartitions(count int) {
	f.options.Partitions = func(context.Context, tenure.Group) []string { return numbers(0, count) }
}

func numbers(from, to int) (ids []string) {
	for i := from; i < to; i++ {
		ids = append(ids, strconv.Itoa(i))
	}
	return ids
}

// owners returns the partitions of each owner, as etcd has them.
func (f *fleet) owners() map[string][]string {
	f.Helper()
	listed, err := f.tool.ListOwnership(f.ctx, testGroup)
	require.NoError(f, err)
	owners := make(map[string][]string)
	for _, o := range listed {
		owners[o.OwnerID] = append(owners[o.OwnerID], o.PartitionID)
	}
	return owners
}

// position returns the checkpoint of partition 0, as etcd has it.
func (f *fleet) position() tenure.Position {
	f.Helper()
	listed, err := f.tool.ListCheckpoints(f.ctx, testGroup)
	require.NoError(f, err)
	for _, c := range listed {
		if c.PartitionID == "0" {
			return c.Position
		}
	}
	return tenure.Position{}
}

// reset writes a checkpoint as an operator does.
func (f *fleet) reset(id string, at tenure.Position) {
	f.Helper()
	require.NoError(f, f.tool.SetCheckpoint(f.ctx, tenure.Checkpoint{Group: testGroup, PartitionID: id, Position: at}))
}

func (f *fleet) revision() int64 {
	f.Helper()
	response, err := f.etcd.Get(f.ctx, "any")
	require.NoError(f, err)
	return response.Header.Revision
}

func (f *fleet) requireNoWarnings() {
	f.Helper()
	require.Empty(f, f.logs.Filter(func(e observer.LoggedEntry) bool { return e.Level >= zap.WarnLevel }).All())
}

// pipeListener accepts connections in memory, so that it works in virtual time.
type pipeListener struct {
	conns  chan net.Conn
	closed chan struct{}
	once   sync.Once
}

func (l *pipeListener) Accept() (net.Conn, error) {
	select {
	case conn := <-l.conns:
		return conn, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *pipeListener) Close() error {
	l.once.Do(func() { close(l.closed) })
	return nil
}

func (*pipeListener) Addr() net.Addr { return &net.TCPAddr{} }

func (l *pipeListener) dial(context.Context, string, string) (net.Conn, error) {
	ours, theirs := net.Pipe()
	select {
	case l.conns <- theirs:
		return ours, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

// program uses a gateway through the Go SDK's blob checkpoint store.
type program struct {
	*fleet

	owner, language string
	listener        *pipeListener
	server          *Server
	stopGateway     func()
	transport       *http.Transport
	blobs           *container.Client
	store           *sdkstore.BlobStore
}

// start starts a gateway and its program. language is the SDK that the program names in its User-Agent.
func (f *fleet) start(owner, language string) *program {
	f.Helper()
	return f.startWith(owner, language, GatewayOptions{})
}

// startSidecar is start for a gateway whose program may have been running before it.
func (f *fleet) startSidecar(owner, language string) *program {
	f.Helper()
	return f.startWith(owner, language, GatewayOptions{IsSidecar: true})
}

func (f *fleet) startWith(owner, language string, options GatewayOptions) *program {
	f.Helper()
	server := New(f.newStore(f.connect()), f.options)
	listener := &pipeListener{conns: make(chan net.Conn), closed: make(chan struct{})}
	options.Key, options.ProcessID = []byte(accountKey), 7
	stop := background.Start(context.WithoutCancel(f.ctx), func(ctx context.Context) {
		if err := server.ServeBlobs(ctx, listener, options); err != nil {
			f.Error(err)
		}
	})
	f.Cleanup(stop)

	p := &program{fleet: f, language: language, listener: listener, server: server, stopGateway: stop}
	return p.another(owner, accountKey)
}

// another returns a program with its own connections to the same gateway.
func (p *program) another(owner, key string) *program {
	p.Helper()
	next := *p
	next.owner, next.transport = owner, &http.Transport{DialContext: p.listener.dial}
	p.Cleanup(next.transport.CloseIdleConnections)
	credential, err := container.NewSharedKeyCredential(BlobAccount, base64.StdEncoding.EncodeToString([]byte(key)))
	require.NoError(p, err)
	next.blobs, err = container.NewClientWithSharedKeyCredential("http://gateway/tenure/checkpoints", credential,
		&container.ClientOptions{
			Transport: &next, Retry: policy.RetryOptions{MaxRetries: -1}, PerCallPolicies: []policy.Policy{rewrite{}},
		})
	require.NoError(p, err)
	next.store, err = sdkstore.NewBlobStore(next.blobs, nil)
	require.NoError(p, err)
	return &next
}

// Do implements [policy.Transporter].
func (p *program) Do(r *http.Request) (*http.Response, error) {
	r.Header.Set("User-Agent", strings.Replace(r.UserAgent(), "azsdk-go-", "azsdk-"+p.language+"-", 1))
	if p.language == noTelemetry {
		r.Header.Set("User-Agent", "")
	}
	return p.transport.RoundTrip(r)
}

// rewrite changes a request before the SDK signs it. It is also the context key of the function that does so.
type rewrite struct{}

func (rewrite) Do(r *policy.Request) (*http.Response, error) {
	if change, ok := r.Raw().Context().Value(rewrite{}).(func(*policy.Request)); ok {
		change(r)
	}
	return r.Next()
}

// result is a response.
type result struct {
	status int
	header http.Header
	body   string
}

// send sends any request, signed by the SDK. request is "METHOD URI", and each header is "name: value". The header
// "body" is sent as the body.
func (p *program) send(request string, headers ...string) result {
	p.Helper()
	method, uri, _ := strings.Cut(request, " ")
	target, err := url.Parse("http://gateway" + uri)
	require.NoError(p, err)
	var response *http.Response
	ctx := context.WithValue(policy.WithCaptureResponse(p.ctx, &response), rewrite{}, func(r *policy.Request) {
		r.Raw().Method, r.Raw().URL = method, target
		for _, header := range headers {
			if name, value, _ := strings.Cut(header, ": "); name == "body" {
				require.NoError(p, r.SetBody(streaming.NopCloser(strings.NewReader(value)), "text/plain"))
			} else {
				r.Raw().Header[name] = []string{value} // The SDK looks some names up in lower case.
			}
		}
	})
	_, _ = p.blobs.GetProperties(ctx, nil) // The captured response has the outcome.
	require.NotNil(p, response, request)
	body, err := runtime.Payload(response)
	require.NoError(p, err)
	require.NoError(p, response.Body.Close())
	return result{response.StatusCode, response.Header, string(body)}
}

func (p *program) list() map[string]azeventhubs.Ownership {
	p.Helper()
	listed, err := p.store.ListOwnership(p.ctx, "Example:5671", "Orders", "$Default", nil)
	require.NoError(p, err)
	all := make(map[string]azeventhubs.Ownership)
	for _, o := range listed {
		all[o.PartitionID] = o
	}
	return all
}

// isExpired reports whether a Processor with the default expiration interval considers an ownership expired.
func isExpired(o azeventhubs.Ownership) bool { return time.Since(o.LastModifiedTime) > time.Minute }

func (p *program) expired() (ids []string) {
	p.Helper()
	for id, o := range p.list() {
		if isExpired(o) {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}

// tryClaim claims a partition for an owner, and returns the new etag, or nil if the claim is lost.
func (p *program) tryClaim(id, owner string, etag *azcore.ETag) *azcore.ETag {
	p.Helper()
	won, err := p.store.ClaimOwnership(p.ctx, []azeventhubs.Ownership{{
		FullyQualifiedNamespace: "Example:5671", EventHubName: "Orders", ConsumerGroup: "$Default",
		PartitionID: id, OwnerID: owner, ETag: etag,
	}}, nil)
	require.NoError(p, err)
	if len(won) == 0 {
		return nil
	}
	return won[0].ETag
}

// take lists the ownerships, and claims partitions regardless of their owners.
func (p *program) take(ids ...string) {
	p.Helper()
	listed := p.list()
	for _, id := range ids {
		require.NotNil(p, p.tryClaim(id, p.owner, listed[id].ETag), "claim of partition %s", id)
	}
}

// renew does what the Go SDK's Processor does in every round: it claims all that is listed as its own.
func (p *program) renew() (won []string) {
	p.Helper()
	for id, o := range p.list() {
		if o.OwnerID == p.owner && !isExpired(o) && p.tryClaim(id, p.owner, o.ETag) != nil {
			won = append(won, id)
		}
	}
	slices.Sort(won)
	return won
}

func (p *program) starts() map[string]string {
	p.Helper()
	listed, err := p.store.ListCheckpoints(p.ctx, "Example:5671", "Orders", "$Default", nil)
	require.NoError(p, err)
	offsets := make(map[string]string)
	for _, c := range listed {
		offsets[c.PartitionID] = *c.Offset
	}
	return offsets
}

// event returns the position of the event with a sequence number.
func event(n int64) tenure.Position { return tenure.At(n).WithOffset(strconv.FormatInt(100*n, 10)) }

func (p *program) checkpoint(id string, n int64) error {
	return p.store.SetCheckpoint(p.ctx, azeventhubs.Checkpoint{
		FullyQualifiedNamespace: "Example:5671", EventHubName: "Orders", ConsumerGroup: "$Default",
		PartitionID: id, SequenceNumber: &n, Offset: new(event(n).Offset()),
	}, nil)
}

// requireRejected requires that a checkpoint of partition 0 is rejected in the way that no SDK retries, and changes
// nothing.
func (p *program) requireRejected(n int64) {
	p.Helper()
	before := p.position()
	failure, ok := errors.AsType[*azcore.ResponseError](p.checkpoint("0", n))
	require.True(p, ok, "checkpoint %d was accepted", n)
	require.Equal(p, http.StatusPreconditionFailed, failure.StatusCode)
	require.Equal(p, before, p.position())
}
