//go:build integration

package eventhubs_test

import (
	"bufio"
	"encoding/json"
	"io"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/integration/internal/tenurebin"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/groupstest"
	"github.com/tenure-go/tenure/internal/record"
)

// A slow program reads events from the pipe of tenure consume, which is then killed. The next consumer starts shortly
// before the last event that the program handled, instead of at the first one.
func TestConsume_CheckpointsSlowPipeReader(t *testing.T) {
	testkit.SkipIfShort(t)
	t.Parallel()
	s := newHubTest(t, hubsim.Options{Partitions: 1, Events: 2000})
	store, err := groupstest.New(etcdtest.NewClient(t, s.etcd), nil, nil)
	require.NoError(t, err)
	covered := func() int64 {
		checkpoints, err := store.ListCheckpoints(t.Context(), record.FoldGroup(s.group()))
		require.NoError(t, err)
		if len(checkpoints) == 0 {
			return -1
		}
		return checkpoints[0].Position.SequenceNumber()
	}

	first := s.startConsume("--from", "earliest", "--checkpoint-count", "10", "--ttl", "10s")
	handled, checkpoint := int64(-1), int64(-1)
	for tick := time.NewTicker(5 * time.Millisecond); checkpoint < 100; <-tick.C {
		event, err := first.next()
		require.NoError(t, err)
		require.Equal(t, handled+1, event.SequenceNumber)
		handled++
		checkpoint = covered()
		require.LessOrEqual(t, checkpoint, handled)
		require.Less(t, handled, int64(1000), "event %d is checkpointed", checkpoint)
	}
	require.NoError(t, first.cmd.Process.Kill())
	for err == nil { // Handle the rest of the pipe.
		if _, err = first.next(); err == nil {
			handled++
		}
	}
	require.ErrorIs(t, err, io.EOF)
	require.Error(t, first.cmd.Wait())

	second := s.startConsume("--checkpoint-interval", "1h") // It must not checkpoint the event that we read.
	event, err := second.next()
	require.NoError(t, err)
	require.Equal(t, covered()+1, event.SequenceNumber)
	require.LessOrEqual(t, event.SequenceNumber, handled+1)
	second.stop()
}

// consumeProcess is a tenure consume whose output the test reads one event at a time.
type consumeProcess struct {
	t      *testing.T
	cmd    *exec.Cmd
	pipe   *bufio.Reader
	stderr strings.Builder // complete once the process has exited
}

func (s *hubTest) startConsume(arguments ...string) *consumeProcess {
	s.t.Helper()
	cmd := testkit.CommandContext(s.t.Context(), tenurebin.Path(s.t), append([]string{
		"consume", "--endpoints", strings.Join(s.etcd, ","), "--ttl", "2s", "--log-level", "warn",
		"--group", s.hub.Hub() + "/$Default",
	}, arguments...)...)
	cmd.Env = append(os.Environ(), "EVENTHUB_CONNECTION_STRING="+s.hub.HubConnectionString())
	p := &consumeProcess{t: s.t, cmd: cmd}
	cmd.Stderr = io.MultiWriter(s.t.Output(), &p.stderr)
	stdout, err := cmd.StdoutPipe()
	require.NoError(s.t, err)
	require.NoError(s.t, cmd.Start())
	p.pipe = bufio.NewReaderSize(stdout, 16) // small, so that it does not read ahead
	return p
}

func (p *consumeProcess) next() (event tenurebin.Event, err error) {
	p.t.Helper()
	line, err := p.pipe.ReadBytes('\n')
	if err != nil {
		return event, err
	}
	require.NoError(p.t, json.Unmarshal(line, &event))
	return event, nil
}

// stop kills the process.
func (p *consumeProcess) stop() {
	p.t.Helper()
	require.NoError(p.t, p.cmd.Process.Kill())
	_, _ = io.Copy(io.Discard, p.pipe)
	_ = p.cmd.Wait() // fails because of the signal
}
