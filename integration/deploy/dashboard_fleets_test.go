package deploy

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2/checkpoints"
	"github.com/Azure/azure-sdk-for-go/sdk/storage/azblob/container"
	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/eventhubs"
	"github.com/tenure-go/tenure/consumer/job"
	"github.com/tenure-go/tenure/etcdstore/sdkadapter"
	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// This file runs the fleets that the dashboard's tests look at.

const (
	fleetPartitions = 2
	fleetTimeout    = 4 * time.Minute
)

// fleets share an etcd, an event hub and a monitor. Each fleet has one process, and its group has two partitions.
type fleets struct {
	t       *testing.T
	program string
	etcd    *etcdtest.Cluster
	client  *clientv3.Client
	hub     *hubsim.Server

	members  map[string]*prometheus.Registry // by name
	gateways map[string]string               // the addresses of their metrics, by name
	monitor  string                          // the address of its metrics

	stopClient map[string]context.CancelFunc // stops the SDK client behind a gateway, by name
}

func newFleets(t *testing.T) *fleets {
	t.Helper()
	etcd := etcdtest.Start(t)

	return &fleets{
		t:        t,
		program:  build(t),
		etcd:     etcd,
		client:   etcd.Client(t),
		hub:      hubsim.Start(t, hubsim.Options{Partitions: fleetPartitions, Events: 100, AppendRate: 4}),
		members:  make(map[string]*prometheus.Registry),
		gateways: make(map[string]string),

		stopClient: make(map[string]context.CancelFunc),
	}
}

// groupOf returns the full name of a fleet's group.
func groupOf(name string) string {
	if strings.HasSuffix(name, "job") {
		return "local/invoices/" + name
	}

	return "localhost/orders/" + name
}

func (f *fleets) command(args ...string) *exec.Cmd {
	command := testkit.Command(f.program, args...)
	command.Env = []string{
		"TENURE_ENDPOINTS=" + strings.Join(f.etcd.Endpoints(), ","),
		"EVENTHUB_CONNECTION_STRING=" + f.hub.HubConnectionString(),
	}

	return command
}

// tenure runs a command until it succeeds, which many do only once their group exists.
func (f *fleets) tenure(args ...string) {
	f.t.Helper()
	require.EventuallyWithT(f.t, func(t *assert.CollectT) {
		output, err := f.command(args...).CombinedOutput()
		require.NoError(t, err, "%s", output)
	}, fleetTimeout, 200*time.Millisecond)
}

// start starts a command, and returns the address of its metrics once it serves them.
func (f *fleets) start(args ...string) (address string, kill func()) {
	f.t.Helper()
	address = etcdtest.FreeAddress(f.t)

	var log testkit.Output
	command := f.command(append(args, "--metrics-addr", address)...)
	command.Stderr = &log
	require.NoError(f.t, command.Start())

	kill = sync.OnceFunc(func() {
		_ = command.Process.Kill()
		_ = command.Wait()
	})
	f.t.Cleanup(kill)

	log.Await(f.t, address, 1, fleetTimeout)

	return address, kill
}

// run runs a member until the test ends.
func (f *fleets) run(name string, metrics prometheus.Collector, run func(context.Context) error) {
	f.members[name] = prometheus.NewRegistry()
	f.members[name].MustRegister(metrics)

	var running sync.WaitGroup
	running.Go(func() { _ = run(f.t.Context()) })
	f.t.Cleanup(running.Wait)
}

// work is what a fleet does for each event or step. It fails if the fleet's name says so.
func work(name string) error {
	if strings.HasPrefix(name, "failing") {
		return errors.New("the database is gone")
	}

	return nil
}

func quietMember() balancer.Options { return balancer.Options{Logger: zap.NewNop()} }

func (f *fleets) startConsumer(name string) {
	stream, err := eventhubs.FromConnectionString(f.hub.HubConnectionString(), "", name, nil)
	require.NoError(f.t, err)

	handler := consumer.Each(func(context.Context, eventhubs.Event) error { return work(name) })
	c, err := consumer.New(f.client, stream, handler, &consumer.Options{Options: quietMember()})
	require.NoError(f.t, err)

	f.run(name, c.Metrics(), c.Run)
}

// startJob starts a job whose parts never end.
func (f *fleets) startJob(name string) {
	step := func(ctx context.Context, _ job.Part, at *int) (bool, error) {
		select {
		case <-time.After(time.Second):
		case <-ctx.Done():
		}

		*at++

		return false, work(name)
	}

	options := &job.Options{Options: quietMember(), MaxAttempts: 1000}
	options.Capacity = fleetPartitions
	j, err := job.New(f.client, tenure.NewGroup("invoices", name), balancer.Fixed("0", "1"), job.Steps(step), options)
	require.NoError(f.t, err)

	f.run(name, j.Metrics(), j.Run)
}

func (f *fleets) hubClient(name string) (*azeventhubs.ConsumerClient, *azeventhubs.ProcessorOptions) {
	client, err := azeventhubs.NewConsumerClientFromConnectionString(f.hub.HubConnectionString(), "", name, nil)
	require.NoError(f.t, err)
	f.t.Cleanup(func() { _ = client.Close(context.Background()) })

	return client, &azeventhubs.ProcessorOptions{
		LoadBalancingStrategy: azeventhubs.ProcessorStrategyGreedy,
		UpdateInterval:        time.Second,
		StartPositions:        azeventhubs.StartPositions{Default: azeventhubs.StartPosition{Earliest: new(true)}},
	}
}

func (f *fleets) startProcessor(name string) {
	client, options := f.hubClient(name)
	processor, err := sdkadapter.NewProcessor(f.t.Context(), f.client, client,
		&sdkadapter.Options{Processor: options, Member: new(quietMember())})
	require.NoError(f.t, err)

	f.run(name, processor.Metrics(), func(ctx context.Context) error {
		return process(ctx, name, processor.Run, processor.NextPartitionClient)
	})
}

// startGateway starts the SDK's own Processor and Blob store behind "tenure serve".
func (f *fleets) startGateway(name string) {
	key := strings.Repeat("a2V5", 16)
	keyFile := filepath.Join(f.t.TempDir(), "key")
	require.NoError(f.t, os.WriteFile(keyFile, []byte(key), 0o600))

	address := etcdtest.FreeAddress(f.t)
	f.gateways[name], _ = f.start("serve", "--start", "earliest", "--blob-listen", address, "--account-key-file", keyFile)

	blobs, err := container.NewClientFromConnectionString("DefaultEndpointsProtocol=http;AccountName=tenure;AccountKey="+
		key+";BlobEndpoint=http://"+address+"/tenure", "checkpoints", nil)
	require.NoError(f.t, err)
	store, err := checkpoints.NewBlobStore(blobs, nil)
	require.NoError(f.t, err)

	client, options := f.hubClient(name)
	processor, err := azeventhubs.NewProcessor(client, store, options)
	require.NoError(f.t, err)

	ctx, stop := context.WithCancel(f.t.Context())
	f.stopClient[name] = stop

	var running sync.WaitGroup
	running.Go(func() { _ = process(ctx, name, processor.Run, processor.NextPartitionClient) })
	f.t.Cleanup(running.Wait)
}

// partitionClient is a partition client of the SDK's Processor, or of Tenure's.
type partitionClient interface {
	comparable
	ReceiveEvents(context.Context, int, *azeventhubs.ReceiveEventsOptions) ([]*azeventhubs.ReceivedEventData, error)
	UpdateCheckpoint(context.Context, *azeventhubs.ReceivedEventData, *azeventhubs.UpdateCheckpointOptions) error
	Close(context.Context) error
}

// process runs a Processor that checkpoints each batch, and closes a partition's client after an error.
func process[P partitionClient](
	ctx context.Context, name string, run func(context.Context) error, next func(context.Context) P,
) error {
	read := func(partition P) {
		defer partition.Close(context.WithoutCancel(ctx)) //nolint:errcheck // The Processor opens another.

		for {
			events, err := partition.ReceiveEvents(ctx, 2, nil)
			if err != nil || len(events) == 0 || work(name) != nil {
				return
			}

			if partition.UpdateCheckpoint(ctx, events[len(events)-1], nil) != nil {
				return
			}
		}
	}

	var readers sync.WaitGroup
	defer readers.Wait()

	readers.Go(func() {
		var none P
		for partition := next(ctx); partition != none; partition = next(ctx) {
			readers.Go(func() { read(partition) })
		}
	})

	return run(ctx)
}

// loseEtcdData starts the stopped etcd again, but empty.
func (f *fleets) loseEtcdData(dir string) {
	require.NoError(f.t, os.RemoveAll(dir))
	f.etcd.Node(0).Restart()
}

// await waits until the checks pass for one round of scrapes. Prometheus has the monitor's scrape twice, as if there
// were two monitors.
func (f *fleets) await(check func(t *assert.CollectT, p prometheusWith)) {
	f.t.Helper()
	require.EventuallyWithT(f.t, func(t *assert.CollectT) {
		monitor := metricsAt(t, f.monitor)
		require.Contains(t, monitor, "process_start_time_seconds", "TenureMonitorGone needs it")

		p := load(t, steadySeries(t, "monitor", "a", monitor)+steadySeries(t, "monitor", "b", monitor))
		defer p.close()

		check(t, p)
	}, fleetTimeout, 2*time.Second)
}

// scrapeProcesses returns the series of all members and gateways.
func (f *fleets) scrapeProcesses() (series string) {
	for name, registry := range f.members {
		gathered, err := registry.Gather()
		require.NoError(f.t, err)

		families := make(map[string]*dto.MetricFamily)
		for _, family := range gathered {
			families[family.GetName()] = family
		}

		series += steadySeries(f.t, "fleet", name, families)
	}

	for name, address := range f.gateways {
		series += steadySeries(f.t, "fleet", name, metricsAt(f.t, address))
	}

	return series
}
