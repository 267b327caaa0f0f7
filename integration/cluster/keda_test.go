//go:build integration

package cluster

import (
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/hubsim"
)

var picture = flag.String("picture", "", "file for the picture of a fleet that KEDA scales")

// printerValues are the values of a fleet that needs 10 ms for each event. The times are shorter than the defaults. The
// monitor measures arriving events over five minutes, and with activationTargetValue KEDA does not wait for the end of
// that: a stream of 120 events a second needs 1.2 replicas. The pods have ids like those that OpenShift assigns,
// and their image is in a private registry.
const printerValues = `
image: { repository: localhost:5000/tenure }
imagePullSecrets: [{ name: registry }]
podSecurityContext: { runAsUser: 1000650000, runAsGroup: 0, fsGroup: 1000650000 }
etcd:
  endpoints: [https://etcd.default:2379]
  tlsSecret: printer-etcd-tls
  clientCertificate: true
fleet:
  command:
    - /bin/sh
    - -c
    - |
      busybox mkfifo /tmp/events
      while read -r event; do
        n=$((n + 1))
        [ $((n %% 20)) != 0 ] || busybox usleep 200000
      done < /tmp/events &
      exec tenure "$@" > /tmp/events
    - tenure
  args: [consume, --group=orders/printer, --checkpoint-interval=2s]
  ttlSeconds: 30
  connectionStringSecret: printer
monitor:
  etcd: { tlsSecret: tenure-monitor-etcd-tls }
  connectionStringsSecret: printer
networkPolicy: { enabled: true }
autoscaling:
  enabled: true
  group: "%s"
  lagPerReplica: 500
  loadPerReplica: 6000
  maxReplicas: 8
  pollingInterval: 5
  cooldownPeriod: 10
  advanced:
    horizontalPodAutoscalerConfig:
      behavior:
        scaleUp: { policies: [ { type: Pods, value: 8, periodSeconds: 15 } ] }
        scaleDown: { stabilizationWindowSeconds: 30 }
  metadata: { activationTargetValue: "1.1" }
`

// scaling is a fleet that KEDA scales, and its history.
type scaling struct {
	*cluster

	hub     *hubsim.Server
	group   string
	began   time.Time
	rate    int // events per second that arrive
	samples []sample
}

// sample is the state of the fleet at a time.
type sample struct {
	at       time.Duration
	replicas int
	lag      int
}

// startScaling starts KEDA, an event hub without events, and a fleet.
func startScaling(c *cluster) *scaling {
	c.Helper()
	c.sh("kubectl apply --server-side --force-conflicts -f " + filepath.Join(c.state, "../images/keda.yaml"))
	hub := hubsim.Options{Host: os.Getenv("TENURE_CLUSTER_GATEWAY"), Port: 5671, Partitions: 8}
	s := &scaling{cluster: c, hub: hubsim.Start(c.T, hub)}
	s.group = s.hub.Address() + "/" + s.hub.Hub() + "/printer"
	values := fmt.Sprintf(printerValues, s.group)
	require.NoError(c, os.WriteFile(filepath.Join(c.folder, "printer.yaml"), []byte(values), 0o600))
	c.sh("deploy/kubernetes/certificates.sh default printer | kubectl apply -f -")
	c.sh("sed s/billing/printer/g deploy/kubernetes/etcd-user.yaml | kubectl apply -f -")
	c.sh("kubectl wait --for=condition=complete job/printer-etcd-user --timeout=2m")
	c.sh("kubectl create secret docker-registry registry --docker-server=localhost:5000 " +
		"--docker-username=cluster --docker-password=secret")
	c.sh("kubectl create secret generic printer --from-literal='connection-string=" + s.hub.HubConnectionString() + "'")
	c.sh("kubectl -n keda rollout status deployment/keda-operator deployment/keda-metrics-apiserver --timeout=10m")
	c.sh("helm install printer deploy/chart -f printer.yaml && kubectl rollout status deployment/printer-monitor")
	return s
}

// silenceMonitor gives the chart's ScaledObject a fleet of two pods and a monitor that then stops responding. The
// returned function fails unless the pods are still running after two cooldowns. Without a fallback they would not be.
// In KEDA 2.20.2, a failed request of the autoscaler closes the scaler, and KEDA's own pending request then counts as
// inactivity instead of an error. A fallback counts as activity.
func silenceMonitor(c *cluster) (requirePods func(*cluster)) {
	c.Helper()
	var silent atomic.Bool
	monitor := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if silent.Load() {
			<-r.Context().Done()
			return
		}
		_, _ = io.WriteString(w, `{"replicas":2}`) // KEDA asks again.
	}))
	require.NoError(c, monitor.Listener.Close())
	var err error
	monitor.Listener, err = net.Listen("tcp", net.JoinHostPort(os.Getenv("TENURE_CLUSTER_GATEWAY"), "0"))
	require.NoError(c, err)
	monitor.Start()
	c.Cleanup(monitor.Close)
	c.Cleanup(monitor.CloseClientConnections)

	const cooldown = 150 * time.Second // The fallback begins after four failures, each of which takes up to 40 s.
	c.sh("kubectl create deployment silent-fleet --image=cluster.local/pause:1 --replicas=2 -n kube-public")
	c.sh(fmt.Sprintf("helm template silent deploy/chart -s templates/scaledobject.yaml --set networkPolicy.enabled=false "+
		"--set autoscaling.enabled=true,autoscaling.pollingInterval=5,autoscaling.cooldownPeriod=%.0f | "+
		"sed 's,http://[^/]*,%s,' | kubectl create -n kube-public -f -", cooldown.Seconds(), monitor.URL))
	c.sh("kubectl wait --for=condition=Active scaledobject/silent-fleet --timeout=2m -n kube-public")
	silent.Store(true)
	over := time.After(2 * cooldown)
	return func(c *cluster) {
		<-over
		require.Equal(c, "2", c.sh("kubectl get deployment/silent-fleet -o jsonpath={.spec.replicas} -n kube-public"))
		c.sh("kubectl delete scaledobject/silent-fleet -n kube-public")
	}
}

var checkpointed = regexp.MustCompile(`"sequence_number": *(\d+)`)

// observe records the state of the fleet.
func (s *scaling) observe() sample {
	s.Helper()
	number := func(text string) int {
		n, err := strconv.Atoi(text)
		require.NoError(s, err)
		return n
	}
	now := sample{
		at: time.Since(s.began), replicas: number(s.sh("kubectl get deployment/printer-fleet -o jsonpath={.spec.replicas}")),
	}
	for _, partition := range s.hub.Stats() {
		now.lag += int(partition.LastSequenceNumber + 1)
	}
	// The group does not exist until its first member has joined.
	partitions := s.sh("kubectl exec deployment/printer-monitor -- tenure partition list '" + s.group +
		"' -o json 2> /dev/null || true")
	for _, last := range checkpointed.FindAllStringSubmatch(partitions, -1) {
		now.lag -= number(last[1]) + 1
	}
	s.samples = append(s.samples, now)
	return now
}

// follow produces events until a condition has held for some time. The number of replicas may change in only one
// direction: up if sign is 1, and down if it is -1.
func (s *scaling) follow(what string, sign int, last time.Duration, condition func(sample) bool) {
	s.Helper()
	began, appended, before := time.Now(), 0, s.observe()
	isSince := began
	for tick := time.NewTicker(2 * time.Second); ; <-tick.C {
		due := int(time.Since(began).Seconds() * float64(s.rate))
		s.hub.Append("", due-appended)
		appended = due
		now := s.observe()
		require.GreaterOrEqual(s, (now.replicas-before.replicas)*sign, 0, "%s: %+v after %+v", what, now, before)
		before = now
		switch {
		case !condition(now):
			isSince = time.Now()
		case time.Since(isSince) >= last:
			s.Logf("%s after %v: %+v", what, time.Since(began).Round(time.Second), now)
			return
		}
		require.Less(s, time.Since(began), 15*time.Minute, "%s: %+v", what, now)
	}
}

// run has KEDA scale the fleet: from zero to enough for a backlog, down to what a steady stream needs, to zero when no
// events arrive, and up again.
func (s *scaling) run(c *cluster) {
	s.cluster, s.began = c, time.Now()
	if *picture != "" {
		defer func() { require.NoError(c, os.WriteFile(*picture, []byte(draw(s.samples)), 0o600)) }()
	}
	s.follow("no replica", -1, 0, func(now sample) bool { return now.replicas == 0 })
	// With more events, their average over five minutes would need a third replica besides the stream.
	s.hub.Append("", 12_000)
	s.rate = 120 // A replica handles 100, and fewer on a busy machine.
	s.follow("a replica for each partition", 1, 0, func(now sample) bool { return now.replicas == 8 })
	s.follow("two replicas for half a minute", -1, 30*time.Second, func(now sample) bool {
		return now.replicas == 2 && now.lag < 2_000
	})
	s.rate = 0
	s.follow("no replica and no lag", -1, 0, func(now sample) bool { return now.replicas == 0 && now.lag == 0 })

	// Once the partitions are owned, the monitor does not count the last half minute's events as a backlog, and asks for
	// one replica. That is below our activationTargetValue, so with the short cooldown KEDA would stop a busy fleet.
	c.sh(`kubectl patch scaledobject/printer-fleet --type=merge --patch='{"spec":{"cooldownPeriod":300}}'`)
	s.hub.Append("", 5_000)
	s.follow("replicas again, and no lag", 1, 0, func(now sample) bool { return now.replicas > 1 && now.lag == 0 })
	c.sh("helm uninstall printer --wait")
}

// draw returns a picture of the replicas and the lag over time, as SVG.
func draw(samples []sample) string {
	const width, height, left, top, gap = 860, 120, 60, 40, 60
	end := samples[len(samples)-1].at.Seconds()
	var svg strings.Builder
	add := func(format string, values ...any) { _, _ = fmt.Fprintf(&svg, format+"\n", values...) }
	add(`<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 940 370" font-family="sans-serif" font-size="13">`)
	add(`<rect width="940" height="370" fill="white"/>`)
	for i, diagram := range []struct {
		title, color string
		most         int
		value        func(sample) int
	}{
		{"Replicas", "#c0392b", 8, func(s sample) int { return s.replicas }},
		{"Events that are not handled yet", "#2471a3", 25_000, func(s sample) int { return s.lag }},
	} {
		y0 := top + height + i*(height+gap)
		at := func(seconds float64, value int) (x, y float64) {
			return left + seconds*width/end, float64(y0) - float64(value*height)/float64(diagram.most)
		}
		for n := range 5 {
			x, y := at(0, n*diagram.most/4)
			add(`<path d="M%.0f,%.0fh%d" stroke="#ddd"/>`, x, y, width)
			add(`<text x="%.0f" y="%.0f" text-anchor="end" fill="#555">%d</text>`, x-8, y+4, n*diagram.most/4)
		}
		for minute := 0.0; minute*60 <= end; minute += 2 {
			x, _ := at(minute*60, 0)
			add(`<text x="%.0f" y="%d" text-anchor="middle" fill="#555">%.0f min</text>`, x, y0+18, minute)
		}
		add(`<text x="%d" y="%d" font-size="15" font-weight="bold">%s</text>`, left, y0-height-12, diagram.title)
		var path strings.Builder
		for n, s := range samples {
			x, y := at(s.at.Seconds(), diagram.value(s))
			if n == 0 {
				_, _ = fmt.Fprintf(&path, "M%.1f,%.1f", x, y)
				continue
			}
			_, _ = fmt.Fprintf(&path, "H%.1fV%.1f", x, y)
		}
		add(`<path d="%s" fill="none" stroke="%s" stroke-width="2"/>`, path.String(), diagram.color)
	}
	add(`</svg>`)
	return svg.String()
}
