package consumertest_test

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/consumer/consumertest"
)

func TestStream_PassesCheckStream(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// One partition has events with and without a key. Its neighbor has others.
		stream := consumertest.NewStream[int](tenure.NewGroup("orders", "billing"), 2)
		stream.Append("0", -1)
		stream.Append("1", 1, 2, 3, 4)
		stream.AppendWithKey("1", "anna", 5, 6, 7)

		// The check also appends while a reader waits.
		appended := make(chan int, 2)
		appended <- 8
		appended <- 9
		options := &consumertest.StreamOptions[int]{Begin: func(context.Context) (int, func() error, error) {
			id := <-appended
			return id, func() error { stream.Append("1", id); return nil }, nil
		}}

		identify := func(id int) int { return id }
		require.NoError(t, consumertest.CheckStream(t.Context(), stream, "1", []int{1, 2, 3, 4, 5, 6, 7}, identify, options))
	})
}

func TestStream_AppendPanicsForUnknownPartition(t *testing.T) {
	stream := consumertest.NewStream[int](tenure.NewGroup("orders", "billing"), 2)

	require.PanicsWithValue(t, `consumertest: append to partition "2": want one of ["0" "1"]`, func() {
		stream.Append("2", 1)
	})
}
