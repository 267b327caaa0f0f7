package health

import (
	"bytes"
	"net/http"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	dto "github.com/prometheus/client_model/go"
)

// metricsMaxAge is how long collected metrics are reused for other requests.
const metricsMaxAge = 200 * time.Millisecond

// newMetrics returns a handler for the metrics of the checkers and the program. It encodes them for one client at a
// time, into a buffer. A slow client thus holds only the encoded text, which needs much less memory than the gathered
// metrics.
func newMetrics(checkers *prometheus.Registry, own prometheus.Gatherer) http.Handler {
	var (
		encoding sync.Mutex // also guards the result of the latest Gather, below
		gathered time.Time
		families []*dto.MetricFamily
		failure  error
	)

	latest := prometheus.GathererFunc(func() ([]*dto.MetricFamily, error) {
		if time.Since(gathered) >= metricsMaxAge {
			families, failure = prometheus.Gatherers{checkers, own}.Gather()
			gathered = time.Now()
		}

		return families, failure //nolint:wrapcheck // promhttp writes it into the response.
	})

	handler := promhttp.HandlerFor(latest, promhttp.HandlerOpts{Registry: checkers})
	return http.HandlerFunc(func(response http.ResponseWriter, request *http.Request) {
		encoded := &bufferedResponse{ResponseWriter: response}
		func() {
			encoding.Lock()
			defer encoding.Unlock()

			handler.ServeHTTP(encoded, request)
		}()

		// The client may have disconnected.
		_, _ = response.Write(encoded.body.Bytes())
	})
}

// bufferedResponse keeps the body in memory. The status and the headers go to the real response.
type bufferedResponse struct {
	http.ResponseWriter

	body bytes.Buffer
}

func (r *bufferedResponse) Write(text []byte) (int, error) {
	return r.body.Write(text) //nolint:wrapcheck // It is always nil.
}
