//go:build integration

package exactlyonce_test

import (
	"context"
	"database/sql"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/consumertest"
	"github.com/tenure-go/tenure/consumer/exactlyonce"
	"github.com/tenure-go/tenure/integration/internal/tenurebin"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/integration/testkit/pgtest"
)

// restorable is a stream that may reuse sequence numbers.
type restorable struct{ *consumertest.Stream[string] }

func (r restorable) Source() consumer.Source {
	source := r.Stream.Source()
	source.AcceptsOffsets = true
	bounds := source.Bounds
	source.Bounds = func(ctx context.Context, id string) (consumer.Bounds, error) {
		b, err := bounds(ctx, id)
		b.NeverTruncated = false

		return b, err
	}

	return source
}

// Open takes an offset for a sequence number.
func (r restorable) Open(
	ctx context.Context, p *consumer.Partition, after tenure.Position,
) (consumer.Reader[string], error) {
	if n, err := strconv.ParseInt(after.Offset(), 10, 64); err == nil && !after.HasSequenceNumber() {
		after = tenure.At(n)
	}

	return r.Stream.Open(ctx, p, after)
}

// shop is an exactly-once consumer of one partition, and its operator.
type shop struct {
	t      *testing.T
	binary string
	etcd   *clientv3.Client
	db     *sql.DB
	group  tenure.Group
	stream restorable
	stop   func()
}

func (s *shop) add(kind string, from, to int) {
	for n := from; n <= to; n++ {
		s.stream.Append("0", fmt.Sprint(kind, n))
	}
}

// replaceStream makes a stream with the old events up to last.
func (s *shop) replaceStream(last int) {
	s.stream = restorable{consumertest.NewStream[string](s.group, 1)}
	s.add("old", 0, last)
}

func (s *shop) start() {
	db, err := exactlyonce.SQL(s.t.Context(), s.db)
	require.NoError(s.t, err)

	handler := exactlyonce.Events(db, 10, time.Millisecond,
		func(ctx context.Context, tx *sql.Tx, events []consumer.Event[string]) error {
			for _, e := range events {
				if _, err := tx.ExecContext(ctx, `insert into seen values ($1)`, e.Value); err != nil {
					return err
				}
			}

			return nil
		})

	options := &consumer.Options{}
	options.OwnerID = s.group.String()
	options.Logger = zap.NewNop()
	c, err := consumer.New(s.etcd, s.stream, handler, options)
	require.NoError(s.t, err)

	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- c.Run(ctx) }()

	s.stop = sync.OnceFunc(func() { cancel(); assert.NoError(s.t, <-done) })
	s.t.Cleanup(s.stop)
}

func (s *shop) has(name string) bool {
	r, err := s.etcd.Get(s.t.Context(), "/tenure/v1/"+s.group.String()+"/"+name)
	return err == nil && len(r.Kvs) > 0
}

func (s *shop) awaitPause() {
	require.Eventually(s.t, func() bool { return s.has("control/pause/0") && !s.has("ownership/0") },
		harness.Timeout, 50*time.Millisecond)
}

func (s *shop) seen(pattern string) int {
	return count(s.t, s.db, `select count(*) from seen where value like $1`, pattern)
}

func (s *shop) awaitEvent(value string) {
	require.Eventually(s.t, func() bool { return s.seen(value) > 0 }, harness.Timeout, 50*time.Millisecond, value)
}

// try runs a command line, in which G is the group.
func (s *shop) try(line, input string) (stdout string, err error) {
	args := strings.Fields(strings.ReplaceAll(line, "G", s.group.String()))
	command := testkit.CommandContext(s.t.Context(), s.binary, append(args, "--endpoints", s.etcd.Endpoints()[0])...)

	var stderr strings.Builder
	command.Stdin = strings.NewReader(input)
	command.Stderr = &stderr
	out, err := command.Output()
	s.t.Logf("$ tenure %s: %v\n%s", line, err, &stderr)

	return string(out), err
}

func (s *shop) do(line string) string {
	out, err := s.try(line, "")
	require.NoError(s.t, err)

	return out
}

func (s *shop) requireRefusal(line string) {
	_, err := s.try(line, "")
	require.Error(s.t, err, line)
}

// resumeAsAdvised requires that the partition is not resumed, and follows the advice of that refusal.
func (s *shop) resumeAsAdvised() {
	s.requireRefusal("partition resume G 0")
	s.do("checkpoint truncate G 0 --after 19")
	s.do("partition resume G 0")
}

// reapplyAsAdvised is like resumeAsAdvised, for a partition that has no sequence number to truncate.
func (s *shop) reapplyAsAdvised() {
	s.requireRefusal("partition resume G 0")
	s.requireRefusal("checkpoint truncate G 0 --after 19")
	s.do("checkpoint reset G 0 --to sequence:19 --reapply")
	s.do("partition resume G 0")
}

// goBack loses the applied events 20 to 41. While the partition is paused, the stream grows to 59.
func (s *shop) goBack() {
	s.replaceStream(19)
	s.start()
	s.awaitPause()
	s.add("new", 20, 59)
}

func (s *shop) requireApplied(old, added int) {
	s.awaitEvent("new59")
	require.Equal(s.t, old, s.seen("old%"), "old events")
	require.Equal(s.t, added, s.seen("new%"), "new events")
}

func TestResume_AfterStreamWentBackOmitsNoEvent(t *testing.T) {
	t.Parallel()

	binary := tenurebin.Path(t)
	etcd := etcdtest.Start(t)

	for name, test := range map[string]func(*shop){
		"truncate": func(s *shop) {
			s.goBack()
			s.do("checkpoint truncate G 0 --after 19")
			s.do("partition resume G 0")
			s.requireApplied(42, 40)
		},
		"reset": func(s *shop) {
			s.goBack()
			s.do("checkpoint reset G 0 --to sequence:19")
			s.resumeAsAdvised()
			s.requireApplied(42, 40)
		},
		"reset-earliest": func(s *shop) {
			s.goBack()
			s.do("checkpoint reset G 0 --to earliest")
			s.resumeAsAdvised()
			s.requireApplied(42, 40)
		},
		"new-event": func(s *shop) {
			s.goBack()
			s.do("checkpoint truncate G 0 --after 19")
			s.do("checkpoint reset G 0 --to sequence:25")
			s.do("partition resume G 0 --force")
			s.requireApplied(42, 34)
		},
		"reapply": func(s *shop) {
			s.goBack()
			s.do("checkpoint reset G 0 --to sequence:9 --reapply")
			s.do("partition resume G 0")
			s.requireApplied(52, 40)
		},
		"reapply-taken-back": func(s *shop) {
			s.goBack()
			s.do("checkpoint reset G 0 --to sequence:9 --reapply")
			s.do("checkpoint reset G 0 --to sequence:19")
			s.resumeAsAdvised()
			s.requireApplied(42, 40)
		},
		"false-alarm": func(s *shop) {
			s.replaceStream(19)
			s.start()
			s.awaitPause()
			s.add("old", 20, 41)
			s.add("new", 42, 59)
			s.do("partition resume G 0 --force")
			s.requireApplied(42, 18)
		},

		// The pause's reason has this advice.
		"reset-past-end": func(s *shop) {
			s.do("checkpoint reset G 0 --to sequence:410")
			s.start()
			s.awaitPause()
			s.do("checkpoint reset G 0 --to sequence:41")
			s.add("new", 42, 59)
			s.do("partition resume G 0 --force")
			s.requireApplied(42, 18)
		},
		"offset": func(s *shop) {
			s.goBack()
			s.do("checkpoint reset G 0 --to offset:19")
			s.reapplyAsAdvised()
			s.requireApplied(42, 40)
		},
		"delete": func(s *shop) {
			s.goBack()
			s.do("checkpoint delete G 0")
			s.reapplyAsAdvised()
			s.requireApplied(42, 40)
		},
		"import": func(s *shop) {
			s.goBack()
			edited := strings.Replace(s.do("checkpoint export G"), `"sequence_number":41`, `"sequence_number":19`, 1)
			_, err := s.try("checkpoint import G - --force", edited)
			require.NoError(s.t, err)
			s.resumeAsAdvised()
			s.requireApplied(42, 40)
		},

		// The operator undoes a mistyped reset as --help says, and types it again.
		"undo": func(s *shop) {
			s.goBack()
			replaced := s.do("checkpoint reset G 0 --to sequence:190")
			_, err := s.try("checkpoint import G - --force", replaced)
			require.NoError(s.t, err)
			s.do("checkpoint reset G 0 --to sequence:19")
			s.resumeAsAdvised()
			s.requireApplied(42, 40)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			server := pgtest.Shared(t)
			database, err := server.NewDatabase()
			require.NoError(t, err)

			s := &shop{
				t: t, binary: binary, etcd: etcd.Client(t), db: pgtest.Open(t, server.URL(database)),
				group: tenure.NewGroup("orders", name),
			}
			s.db.SetMaxOpenConns(5)
			s.db.SetMaxIdleConns(5)
			_, err = s.db.ExecContext(t.Context(), `create table seen (value text)`)
			require.NoError(t, err)

			s.replaceStream(41)
			s.start()
			s.awaitEvent("old41")
			s.stop()

			test(s)
		})
	}
}
