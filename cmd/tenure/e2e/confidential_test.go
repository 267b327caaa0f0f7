package e2e

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/cmd/tenure/internal/cli"
	"github.com/tenure-go/tenure/cmd/tenure/internal/monitor"
	"github.com/tenure-go/tenure/cmd/tenure/internal/status"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/internal/background"
	"github.com/tenure-go/tenure/internal/driver"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/record"
)

// marker is in every text that anonymous clients must not read.
const marker = "CONFIDENTIAL"

// Each group fails in a different way, with the marker in its error. A monitor with --public-errors shows it, and no
// route of another monitor or of a member does.
func TestSecrets_FailuresHiddenFromAnonymousClients(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It takes seconds of CPU time.
	t.Parallel()
	s := startSurvey(t)
	planted := errors.New("cannot charge " + marker)
	idle := func(ctx context.Context, _ *balancer.Partition) error {
		<-ctx.Done()
		return nil
	}
	const failingWorker = `[ $TENURE_WORKER_PARTITION = 1 ] && exec sleep 600; echo "no ` + marker + `" >&2; exit 3`

	s.runWorkers("worker", "--partitions", "1", "--", "sh", "-c", failingWorker)
	s.join("check", nil, &balancer.Options{Check: func(context.Context) error { return planted }}, idle)
	s.runWorkers("job", "--partitions", "2", "--capacity", "2", "--on-exit", "finish", "--max-attempts", "1", "--",
		"sh", "-c", failingWorker)
	s.join("error", nil, nil, func(context.Context, *balancer.Partition) error { return planted })
	s.join("panic", nil, nil, func(context.Context, *balancer.Partition) error { panic(planted) })
	asConsumer := func(ctx context.Context, run *driver.Run) error {
		if start, _ := run.Start(); start.IsZero() {
			if err := run.Store(func() driver.Progress { return driver.Progress{Position: tenure.At(6)} }); err != nil {
				return err
			}
		}
		run.Report(driver.FailureReport{Failures: 2, Err: planted, Event: tenure.At(7), Limit: groups.LimitList, Key: marker})
		return idle(ctx, nil)
	}
	s.join("event", nil, &balancer.Options{Driver: &driver.Config{Handle: asConsumer}}, nil)
	s.join("offset", nil, nil, func(ctx context.Context, p *balancer.Partition) error {
		return errors.Join(p.Checkpoint(tenure.AtOffset(marker)), idle(ctx, p))
	})
	for name, value := range map[string]string{
		"corrupt-record": marker,
		"corrupt-value":  `{"sequence_number":"` + marker + `"}`,
		"corrupt-name":   `{"` + marker + `":1,"` + marker + `":2}`,
	} {
		_, err := s.client.Put(t.Context(), record.DefaultPrefix+"/local/fails/"+name+"/checkpoint/0", value)
		require.NoError(t, err)
		s.join(name, nil, nil, idle)
	}
	var listed atomic.Bool
	sourceLog := s.join("source", func(context.Context) ([]string, error) {
		if listed.Swap(true) { // The member asks again when a handler fails.
			return nil, planted
		}
		return []string{"0"}, nil
	}, nil, func(context.Context, *balancer.Partition) error { return io.EOF })
	lagLog := s.join("lag", nil, &balancer.Options{
		Lag: func(context.Context, string, tenure.Position) (int64, error) { return 0, planted },
	}, idle)

	for _, name := range []string{
		"worker", "error", "panic", "event", "corrupt-record", "corrupt-value", "corrupt-name",
	} {
		s.requireConfidential(name, "state", `"state":"failing"`)
	}
	s.requireConfidential("offset", "state", `"checkpoint":{`)
	s.requireConfidential("job", "state", `"state":"failed"`)
	s.requireConfidential("job", "moves", "failed permanently")
	for name, log := range map[string]*testkit.Output{"source": sourceLog, "lag": lagLog} {
		s.await(name+" is logged", func() bool { return strings.Contains(log.String(), marker) })
		s.crawl(name, "state", `"partition":"0"`)
	}
	s.operate("event skip fails/event 0 7").require(t, exitOK)
	require.Contains(t, s.operate("event list fails/event").stdout, marker)
	s.crawl("event", "moves", "an operator has reset it")
	s.requireConfidential("check", "state", `"state":"check `)
	require.Contains(t, s.operate("member list fails/check").stdout, marker)

	for _, pattern := range routes() {
		require.True(t, s.reached[pattern], "no request has reached %s: add its parameters to crawl", pattern)
	}
	s.requireOnlyInErrorFields()
}

// routes returns the patterns of all routes of the monitor, which include those of members.
func routes() []string {
	ofMembers := []string{"GET /metrics", "GET /healthz", "GET /readyz"}
	return slices.AppendSeq(ofMembers, maps.Keys(new(monitor.Page).Routes()))
}

// survey is two monitors and groups named fails/NAME, whose members have status ports.
type survey struct {
	*fleet

	client  *clientv3.Client
	monitor string              // its URL
	public  string              // the URL of the monitor with --public-errors
	members map[string][]string // their URLs, by the name of the group
	reached map[string]bool     // patterns of routes that have accepted a request's parameters
}

func startSurvey(t *testing.T) *survey {
	t.Helper()
	s := &survey{fleet: newFleet(t, 0), members: make(map[string][]string), reached: make(map[string]bool)}
	s.client = etcdtest.NewClient(t, strings.Split(s.endpoints, ","))
	s.monitor = s.startMonitor()
	s.public = s.startMonitor("--public-errors")
	return s
}

// startMonitor starts "tenure monitor", and returns its URL.
func (s *survey) startMonitor(args ...string) string {
	s.t.Helper()
	address := etcdtest.FreeAddress(s.t)
	s.start(append([]string{"monitor", "--metrics-addr", address}, args...)...).logged("serving page", 1)
	return "http://" + address
}

// runWorkers starts "tenure run" as a member of a group.
func (s *survey) runWorkers(name string, args ...string) {
	s.t.Helper()
	address := etcdtest.FreeAddress(s.t)
	s.start(append([]string{"run", "--group", "fails/" + name, "--ttl", s.ttl.String(), "--metrics-addr", address},
		args...)...).logged("serving /metrics", 1)
	s.members[name] = append(s.members[name], "http://"+address)
}

// join starts a member with a Go handler, as "tenure consume" does, and returns its log. source and options may be nil.
func (s *survey) join(
	name string, source balancer.Source, options *balancer.Options, handler balancer.Handler,
) *testkit.Output {
	t, log := s.t, new(testkit.Output)
	t.Helper()
	if source == nil {
		source = func(context.Context) ([]string, error) { return []string{"0"}, nil }
	}
	if options == nil {
		options = new(balancer.Options)
	}
	options.Logger = zap.New(zapcore.NewCore(
		zapcore.NewJSONEncoder(zap.NewProductionEncoderConfig()), zapcore.AddSync(log), zap.WarnLevel))
	group, err := cli.ParseGroup("fails/" + name)
	require.NoError(t, err)
	store, err := etcdstore.New(t.Context(), s.client, &etcdstore.Options{LeaseTTL: s.ttl})
	require.NoError(t, err)
	options.Store = store
	member, err := balancer.New(s.client, group, source, handler, options)
	require.NoError(t, err)
	a := &cli.App{Log: zap.NewNop()}
	server, err := a.ServeStatus(cli.StatusFlags{MetricsAddr: "127.0.0.1:0"})
	require.NoError(t, err)
	t.Cleanup(server.Close)
	server.SetSource(status.Source{Metrics: member.Metrics(), Alive: member.Alive, Ready: member.Ready})
	t.Cleanup(background.Start(t.Context(), func(ctx context.Context) {
		_ = member.Run(ctx)
	}))
	s.members[name] = append(s.members[name], server.URL())
	return log
}

// await polls in the test's goroutine, so that the condition can fail the test.
func (s *survey) await(what string, condition func() bool) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), 3*time.Minute)
	defer cancel()
	for !condition() {
		require.True(s.t, background.Pause(ctx, 200*time.Millisecond), "timed out: %s", what)
	}
}

// request returns the status and the whole response. Only the monitor with --public-errors may send the marker.
func (s *survey) request(method, server, path string) (int, string) {
	s.t.Helper()
	request, err := http.NewRequestWithContext(s.t.Context(), method, server+path, nil)
	require.NoError(s.t, err)
	response, err := http.DefaultClient.Do(request)
	require.NoError(s.t, err)
	var text strings.Builder
	_, err = io.Copy(&text, response.Body) // The client decompresses it.
	require.NoError(s.t, errors.Join(err, response.Header.Write(&text), response.Body.Close()))
	if server != s.public {
		require.NotContains(s.t, text.String(), marker, "%s %s", method, server+path)
	}
	return response.StatusCode, text.String()
}

func partitionQuery(name string) string { return "?partition=0&group=local/fails/" + name }

// requireConfidential waits until --public-errors shows a text and the marker at a path. Then it crawls.
func (s *survey) requireConfidential(name, path, text string) {
	s.t.Helper()
	s.await("--public-errors shows the marker in "+path+" of "+name, func() bool {
		_, body := s.request(http.MethodGet, s.public, "/"+path+partitionQuery(name))
		return strings.Contains(body, text) && strings.Contains(body, marker)
	})
	s.crawl(name, path, text)
}

// crawl sends requests to all routes of the monitor and of a group's members. It first waits until a path of the
// monitor shows a text, which proves that the monitor knows of the failure.
func (s *survey) crawl(name, path, text string) {
	s.t.Helper()
	query := partitionQuery(name)
	s.await("the monitor shows "+text+" in "+path+" of "+name, func() bool {
		_, body := s.request(http.MethodGet, s.monitor, "/"+path+query)
		return strings.Contains(body, text)
	})

	for _, server := range append([]string{s.monitor}, s.members[name]...) {
		for _, pattern := range routes() {
			method, route, _ := strings.Cut(strings.TrimSuffix(pattern, "{$}"), " ")
			for _, query := range []string{"", query, "?lagPerReplica=1&group=ns/fails/" + name} {
				code, _ := s.request(method, server, route+query)
				if code == http.StatusOK || code == http.StatusServiceUnavailable {
					s.reached[pattern] = true
				}
			}
		}
	}
}

// requireOnlyInErrorFields checks every record in etcd's history: apart from the checkpoints in which the test planted
// it, the marker appears only in fields that are confidential.
func (s *survey) requireOnlyInErrorFields() {
	s.t.Helper()
	const last = record.DefaultPrefix + "/end-of-the-test"
	_, err := s.client.Put(s.t.Context(), last, "")
	require.NoError(s.t, err)
	kinds := make(map[string]bool)
	for response := range s.client.Watch(s.t.Context(), record.DefaultPrefix, clientv3.WithPrefix(), clientv3.WithRev(1)) {
		require.NoError(s.t, response.Err())
		for _, event := range response.Events {
			key, value := string(event.Kv.Key), event.Kv.Value
			if key == last {
				require.ElementsMatch(s.t, []string{"skipped", "attempts", "failure", "finished", "member"},
					slices.Collect(maps.Keys(kinds)))
				return
			}
			if strings.Contains(key, "/checkpoint/") || !strings.Contains(string(value), marker) {
				continue
			}
			var fields map[string]json.RawMessage
			require.NoError(s.t, json.Unmarshal(value, &fields), key)
			for name, field := range fields {
				isConfidential := name == "error" || name == "check_error" || name == "key"
				require.True(s.t, isConfidential || !strings.Contains(string(field), marker), "%s: %s", key, value)
			}
			short := strings.NewReplacer("/control/", "/", "/report/", "/").Replace(key)
			kinds[strings.Split(short, "/")[6]] = true
		}
	}
	s.t.Fatal("the watch has ended")
}
