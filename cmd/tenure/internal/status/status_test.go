package status

import (
	"errors"
	"io"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure/internal/authfail"
)

// /healthz fails, with the reason, once etcd has rejected the process's requests for five minutes.
func TestServer_UnhealthyAfterPersistentAuthFailures(t *testing.T) {
	t.Parallel()
	var rejections authfail.Log
	server, err := Listen("localhost:0", nil, &rejections, zap.NewNop())
	require.NoError(t, err)
	defer server.Close()
	server.SetSource(Source{Metrics: prometheus.NewRegistry(), Ready: func() error { return nil }})

	synctest.Test(t, func(*testing.T) {
		rejections.Rejected("the lease", errors.New("the password is wrong"))
		require.NoError(t, process{server: server}.Alive(t.Context()))
		<-time.After(authfail.Limit)
		rejections.Rejected("the lease", errors.New("the password is wrong"))
	})

	probe := func() string {
		response, err := http.Get(server.URL() + "/healthz")
		require.NoError(t, err)
		defer response.Body.Close() //nolint:errcheck // It was only read.

		body, err := io.ReadAll(response.Body)
		require.NoError(t, err)
		return response.Status + ": " + string(body)
	}
	require.Regexp(t, "^503 .*the lease has been refused since .*the password is wrong", probe())

	rejections.Accepted("the lease")
	require.Equal(t, "200 OK: ok\n", probe())
}

// brokenCollector panics for each request.
type brokenCollector struct{}

func (brokenCollector) Describe(chan<- *prometheus.Desc) {}

func (brokenCollector) Collect(chan<- prometheus.Metric) { panic("a defect") }

// A panic while serving a request fails only that request.
func TestServer_PanicFailsOneRequest(t *testing.T) {
	t.Parallel()
	server, err := Listen("localhost:0", nil, new(authfail.Log), zap.NewNop())
	require.NoError(t, err)
	defer server.Close()
	server.SetSource(Source{Metrics: brokenCollector{}, Ready: func() error { return nil }, Page: http.HandlerFunc(
		func(http.ResponseWriter, *http.Request) { panic("a defect") })})
	get := func(path string) (int, error) {
		response, err := http.Get(server.URL() + path)
		if err != nil {
			return 0, err
		}
		return response.StatusCode, response.Body.Close()
	}
	for range 2 {
		code, err := get("/metrics")
		require.NoError(t, err)
		require.Equal(t, http.StatusInternalServerError, code)
		_, err = get("/")
		require.ErrorIs(t, err, io.EOF)
	}
	code, err := get("/readyz")
	require.NoError(t, err)
	require.Equal(t, http.StatusOK, code)
}

// Concurrent requests for metrics share one collection.
func TestServer_SharesCollectionOfMetrics(t *testing.T) {
	t.Parallel()
	server, err := Listen("localhost:0", nil, new(authfail.Log), zap.NewNop())
	require.NoError(t, err)
	defer server.Close()
	var collections atomic.Int32
	server.SetSource(Source{
		Metrics: prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: "tenure_test", Help: "For this test."}, func() float64 {
			return float64(collections.Add(1))
		}),
	})
	// scrape returns the response's body, or an error as text.
	scrape := func() string {
		r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, server.URL()+"/metrics", nil)
		if err != nil {
			return err.Error()
		}
		response, err := http.DefaultClient.Do(r)
		if err != nil {
			return err.Error()
		}
		defer func() { _ = response.Body.Close() }()
		text, _ := io.ReadAll(response.Body)
		return string(text)
	}
	start := time.Now()
	var requests sync.WaitGroup
	for range 50 {
		requests.Go(func() { assert.Contains(t, scrape(), "tenure_test ") })
	}
	requests.Wait()
	const metricsMaxAge = 200 * time.Millisecond
	require.LessOrEqual(t, int(collections.Load()), 1+int(time.Since(start)/metricsMaxAge))
}
