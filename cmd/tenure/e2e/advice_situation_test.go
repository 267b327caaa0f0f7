package e2e

import (
	"context"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// Each command that advice can print works when it is pasted in the situation that prints it.
func TestAdvice_CommandsWork(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It takes seconds of CPU time.
	t.Parallel()

	if testing.Short() {
		t.Skip("starts processes")
	}

	var mu sync.Mutex
	var followed []string
	left := len(adviceCases())

	for name, test := range adviceCases() {
		t.Run(name, func(t *testing.T) {
			t.Parallel()

			s := newSituation(t)
			test(s)

			mu.Lock()
			defer mu.Unlock()

			followed = append(followed, s.followed...)
			left--
		})
	}

	// Cleanup runs after the parallel cases. If one has failed or -run has omitted it, its commands are missing anyway.
	t.Cleanup(func() {
		if left > 0 {
			return
		}

		for _, c := range callsInSource(t) {
			if c.function == "advice.Run" && notRunHere()[c.arguments[0]]+notRunHere()[c.arguments[1]] == "" {
				assert.True(t, slices.ContainsFunc(followed, c.prints), "%s: no case follows %q", c.at, c.arguments[:2])
			}
		}
	})
}

// situation is an etcd in which a case of [TestAdvice_CommandsWork] brings about what an advice is for. Its group is
// orders/billing, with the partitions 0 and 1.
type situation struct {
	t       *testing.T
	fleet   *fleet // starts members
	records *seen  // writes records

	drainTimeout time.Duration // of consumers; 0 for the default

	followed []string // each step whose command was run: its text, a line break and the command
}

func newSituation(t *testing.T) *situation {
	t.Helper()

	etcd := etcdtest.Start(t)
	endpoints := strings.Join(etcd.Endpoints(), ",")
	client := etcd.Client(t)

	granted, err := client.Grant(t.Context(), 600)
	require.NoError(t, err)

	return &situation{
		t:       t,
		fleet:   &fleet{t: t, endpoints: endpoints, beats: t.TempDir(), pause: "0.05", ids: []string{"0", "1"}, ttl: longTTL},
		records: &seen{t: t, client: client, endpoints: endpoints, lease: granted.ID},
	}
}

// put writes a record of the group.
func (s *situation) put(key, value string) {
	s.t.Helper()
	s.records.put("/tenure/v1/local/orders/billing/"+key, value)
}

// runOutOfSpace raises the alarm of an etcd that has reached its quota.
func (s *situation) runOutOfSpace() {
	s.t.Helper()

	client := s.records.client
	status, err := client.Status(s.t.Context(), client.Endpoints()[0])
	require.NoError(s.t, err)

	_, err = pb.NewMaintenanceClient(client.ActiveConnection()).Alarm(s.t.Context(), &pb.AlarmRequest{
		Action: pb.AlarmRequest_ACTIVATE, MemberID: status.Header.GetMemberId(), Alarm: pb.AlarmType_NOSPACE,
	})
	require.NoError(s.t, err)
}

// awaitRecord waits until a record of the group contains a text.
func (s *situation) awaitRecord(key, text string) {
	s.t.Helper()

	require.EventuallyWithT(s.t, func(c *assert.CollectT) {
		found, err := s.records.client.Get(s.t.Context(), "/tenure/v1/local/orders/billing/"+key)
		require.NoError(c, err)
		require.NotEmpty(c, found.Kvs)
		assert.Contains(c, string(found.Kvs[0].Value), text)
	}, time.Minute, 20*time.Millisecond)
}

// join starts a member whose workers are healthy, and waits until it is in the group.
func (s *situation) join(owner string) {
	s.t.Helper()

	s.fleet.run("--owner-id", owner, "--", "sh", "-c", beater)
	s.await("member list orders/billing", "\n"+owner+" ")

	// The first member lists the partitions only after it has joined. Until then, commands reject their names.
	s.awaitRecord("control/partitions", "partitions")
}

// joinStuck starts a member, and waits until it runs both partitions. Its workers ignore the request to stop.
func (s *situation) joinStuck(owner string) {
	s.t.Helper()

	member := s.fleet.run("--owner-id", owner, "--drain-timeout", "10m", "--output", "raw", "--", "sh", "-c",
		`trap '' TERM; echo ready; until test -e "$BEATS/proceed"; do sleep 0.1; done`)
	s.t.Cleanup(s.fleet.proceed)

	member.says("ready")
	member.says("ready")
}

// consume runs a consumer of the group, whose partitions have the events 0 to 2. Their value is the partition's ID.
func (s *situation) consume(handle func(context.Context, consumer.Event[string]) error) {
	s.t.Helper()

	fetch := func(_ context.Context, partition string, after tenure.Position) (page consumer.Page[string], _ error) {
		for n := after.SequenceNumber() + 1; n <= 2; n++ {
			page.Events = append(page.Events, consumer.Event[string]{Value: partition, Position: tenure.At(n)})
		}

		return page, nil
	}

	source := consumer.Source{Group: tenure.NewGroup("orders", "billing"), Partitions: balancer.Fixed(s.fleet.ids...)}
	c, err := consumer.New(s.records.client, consumer.Poll(source, 50*time.Millisecond, fetch), consumer.Each(handle),
		&consumer.Options{
			Logger: zap.NewNop(), OwnerID: "a", CheckpointInterval: 20 * time.Millisecond, DrainTimeout: s.drainTimeout,
		})
	require.NoError(s.t, err)

	var running sync.WaitGroup
	running.Go(func() { assert.NoError(s.t, c.Run(s.t.Context())) })
	s.t.Cleanup(running.Wait)
}

// output runs a command line, and returns all that it prints. Only a flag names the etcd, so an advised command must
// repeat that.
func (s *situation) output(line string) string {
	s.t.Helper()

	r := command(s.t, nil, append([]string{"--endpoints", s.fleet.endpoints}, shellWords(s.t, line)...)...)
	return r.stdout + r.stderr
}

// await repeats a command line until it prints a text, and returns its output.
func (s *situation) await(line, text string) (output string) {
	s.t.Helper()

	require.EventuallyWithT(s.t, func(c *assert.CollectT) {
		output = s.output(line)
		assert.Contains(c, output, text)
	}, time.Minute, 50*time.Millisecond)

	return output
}

// cured repeats a command line until it no longer prints a text.
func (s *situation) cured(line, text string) {
	s.t.Helper()

	require.EventuallyWithT(s.t, func(c *assert.CollectT) {
		assert.NotContains(c, s.output(line), text)
	}, time.Minute, 50*time.Millisecond)
}

// follow repeats a command line until it advises a command that begins with advised. It then runs that command,
// requires it to succeed, and returns its standard output. fill holds pairs of a placeholder and its value.
func (s *situation) follow(line, advised string, fill ...string) string {
	s.t.Helper()

	return s.followIn(s.await(line, "  "+advised), advised, fill...)
}

// followIn is like follow, for the output of a command that must not be repeated.
func (s *situation) followIn(output, advised string, fill ...string) string {
	s.t.Helper()

	r := command(s.t, nil, s.pick(output, advised, fill...)...)
	r.require(s.t, exitOK)

	return r.stdout
}

// pick returns the arguments of a command that an output advises, for a case that runs it by itself.
func (s *situation) pick(output, advised string, fill ...string) []string {
	s.t.Helper()

	// A terminal has continued long commands after a backslash.
	step := regexp.MustCompile(`(?m)^(.*:) *\n +(` + regexp.QuoteMeta(advised) + `(?:.*\\ *\n)*.*)$`)
	found := step.FindStringSubmatch(output)
	require.NotNil(s.t, found, "no line begins with %q in:\n%s", advised, output)
	s.followed = append(s.followed, found[1]+"\n"+found[2])

	line := regexp.MustCompile(`\\ *\n`).ReplaceAllString(found[2], "\\\n")
	return shellWords(s.t, strings.NewReplacer(fill...).Replace(line))[1:]
}

// shellWords returns the arguments that a shell makes of a line.
func shellWords(t *testing.T, line string) []string {
	t.Helper()

	if !strings.ContainsAny(line, "'\"\\$;&|<>()*?#`") {
		return strings.Fields(line)
	}

	// sh may not know dollar-single-quotes.
	interpreter := "sh"
	if strings.Contains(line, "$'") {
		interpreter = "bash"
		testkit.SkipUnlessRuns(t, interpreter, "-c", "true")
	}

	words, err := testkit.Command(interpreter, "-c", `printf '%s\0' `+line).Output()
	require.NoError(t, err, line)

	return strings.Split(strings.TrimSuffix(string(words), "\x00"), "\x00")
}
