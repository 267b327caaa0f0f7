package compare_test

import (
	"net/http"
	"syscall"
	"testing"
	"time"

	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/groupstest"
)

// apart is a single-node etcd in a separate process, so that its CPU time can be measured apart from the members'.
type apart struct {
	etcd      *etcdtest.Processes
	endpoints []string
	client    *clientv3.Client
	store     *groupstest.Store // without a lease
}

func newApart(t *testing.T, options ...etcdtest.Option) *apart {
	t.Helper()
	etcd := etcdtest.StartProcesses(t, 1, append([]etcdtest.Option{etcdtest.Defaults}, options...)...)
	a := &apart{etcd: etcd, endpoints: etcd.Endpoints(), client: etcd.Client(t)}
	var err error
	a.store, err = groupstest.New(a.client, nil, nil)
	require.NoError(t, err)
	t.Cleanup(func() { _ = a.store.Close(t.Context()) })
	return a
}

// metrics holds etcd's metrics and this process's CPU time in seconds.
type metrics struct {
	at       time.Time
	families map[string]*dto.MetricFamily
	ours     float64
}

func (a *apart) metrics(t *testing.T) metrics {
	t.Helper()
	request, err := http.NewRequestWithContext(t.Context(), http.MethodGet, a.endpoints[0]+"/metrics", nil)
	require.NoError(t, err)
	response, err := http.DefaultClient.Do(request)
	require.NoError(t, err)
	defer func() { _ = response.Body.Close() }()
	parser := expfmt.NewTextParser(model.UTF8Validation)
	families, err := parser.TextToMetricFamilies(response.Body)
	require.NoError(t, err)
	var used syscall.Rusage
	require.NoError(t, syscall.Getrusage(syscall.RUSAGE_SELF, &used))
	ours := time.Duration(used.Utime.Nano() + used.Stime.Nano())
	return metrics{at: time.Now(), families: families, ours: ours.Seconds()}
}

// sum returns the sum of a metric's series, or only of those for one gRPC method.
func (m metrics) sum(name, method string) float64 {
	sum := 0.0
	for _, series := range m.families[name].GetMetric() {
		wanted := method == ""
		for _, label := range series.GetLabel() {
			wanted = wanted || label.GetName() == "grpc_method" && label.GetValue() == method
		}
		if wanted {
			sum += series.GetCounter().GetValue() + series.GetGauge().GetValue() + series.GetUntyped().GetValue()
		}
	}
	return sum
}

// since returns the increase of a metric.
func (m metrics) since(before metrics, name, method string) float64 {
	return m.sum(name, method) - before.sum(name, method)
}
