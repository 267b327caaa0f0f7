package consumer_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/record"
)

// putLaterCheckpoint stores a checkpoint that only a later version can read, and returns its key.
func (w *world) putLaterCheckpoint(partition string) string {
	w.t.Helper()

	client, _ := w.Client()
	key := record.Keys{Prefix: record.DefaultPrefix}.Key(group, record.KindCheckpoint, partition)
	_, err := client.Put(w.ctx, key, `{"position":[5,3],"format":2}`)
	require.NoError(w.t, err)

	return key
}

func TestStart_AddedPartitionKeepsCheckpointOfLaterFormat(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		opened := make(chan string, 10)
		s := &growing{stream: stream{open: func(ctx context.Context, id string, after tenure.Position) (reader, error) {
			opened <- id
			return backlog(0).open(ctx, id, after)
		}}}
		s.current.Store(&[]string{"0"})
		w.start(s, w.each(nil), options{})
		require.Equal(t, "0", <-opened)

		// Two partitions are added, and a later version has already worked on one.
		key := w.putLaterCheckpoint("1")
		s.current.Store(&[]string{"0", "1", "2"})

		// The other one starts.
		require.Equal(t, "2", <-opened)

		client, _ := w.Client()
		found, err := client.Get(w.ctx, key)
		require.NoError(t, err)
		require.Equal(t, int64(1), found.Kvs[0].Version)
	})
}

func TestRunToEnd_RefusesCheckpointOfLaterFormat(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.putLaterCheckpoint("0")

		require.ErrorIs(t, <-w.runToEnd(withBounds(backlog(5), "a", 4), w.each(nil)), tenure.ErrLaterFormat)
	})
}

func TestRunToEnd_EndsWhenCheckpointOfLaterFormatAppears(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		result := w.runToEnd(withBounds(backlog(200), "a", 199), w.each(takes(time.Second)))
		<-time.After(10 * time.Second)

		w.putLaterCheckpoint("0")

		require.ErrorIs(t, <-result, tenure.ErrLaterFormat)
	})
}
