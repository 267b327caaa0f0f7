package e2e

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/internal/record/ledger"
	"github.com/tenure-go/tenure/internal/record/seqset"
)

// exported is a line of "tenure checkpoint export".
type exported struct {
	SequenceNumber int64 `json:"sequence_number"`
	Offset         string
	Generation     string
	Ahead, Ledger  string
	Forget         string
	Reset          bool
}

func TestCheckpointTruncate_KeepsSurvivingProgress(t *testing.T) {
	t.Parallel()
	s := see(t)
	ahead := func(runs ...seqset.Range) string { return seqset.Encode(41, 0, runs) }
	stored := fmt.Sprintf(`{"sequence_number":41,"offset":"e7","stream":"g","ahead":%q,"ledger":"record=shop"}`,
		ahead(seqset.Range{From: 45, To: 60}))

	// The group has a consumer, which needs no offsets.
	s.put("/tenure/v1/local/shop/orders/member/a", `{"owner_id":"a","consumer":true}`)

	// change runs commands on the stored checkpoint. It returns the result, and the last number that ledgers keep.
	change := func(commands ...string) (c exported, keeps int64) {
		t.Helper()
		s.put("/tenure/v1/local/shop/orders/checkpoint/0", stored)
		for _, command := range commands {
			s.command(strings.Fields("checkpoint "+command)...).require(t, exitOK)
		}

		require.NoError(t, json.Unmarshal([]byte(s.command("checkpoint", "export", "shop/orders").stdout), &c))
		require.Equal(t, "record=shop", c.Ledger, "no command touches the summary")
		request, _ := ledger.DecodeForget(c.Forget)

		c.Ledger = ""
		c.Forget = ""
		return c, request.After()
	}

	c, keeps := change("truncate shop/orders 0 --after 19")
	require.Equal(t, exported{SequenceNumber: 19, Generation: "g"}, c)
	require.EqualValues(t, 19, keeps)

	c, keeps = change("truncate shop/orders 0 --after 50")
	survivors := ahead(seqset.Range{From: 45, To: 50})
	require.Equal(t, exported{SequenceNumber: 41, Offset: "e7", Generation: "g", Ahead: survivors}, c)
	require.EqualValues(t, 50, keeps)

	c, keeps = change("truncate shop/orders 0 --after 19", "reset shop/orders 0 --to earliest")
	require.EqualValues(t, -1, c.SequenceNumber)
	require.EqualValues(t, 19, keeps, "a reset keeps a request that no owner has seen")

	c, keeps = change("truncate shop/orders 0 --after 19", "truncate shop/orders 0 --after 30")
	require.EqualValues(t, 19, c.SequenceNumber)
	require.EqualValues(t, 19, keeps, "a second truncation brings no event back")

	_, keeps = change("truncate shop/orders 0 --after 19", "reset shop/orders 0 --to sequence:7 --reapply")
	require.EqualValues(t, 7, keeps)

	change("reset shop/orders 0 --to earliest --reapply")
	s.command("checkpoint", "reset", "shop/orders", "0", "--to", "sequence:20").require(t, exitOK)
	require.NotContains(t, s.command("checkpoint", "export", "shop/orders").stdout, "forget", "--reapply is taken back")
}

func TestCheckpointReset_NamesGeneration(t *testing.T) {
	t.Parallel()
	s := see(t)
	s.put("/tenure/v1/local/shop/orders/checkpoint/0", `{"sequence_number":999,"stream":"old"}`)
	reset := func(args string) (c exported) {
		s.command(strings.Fields("checkpoint reset shop/orders 0 "+args)...).require(t, exitOK)
		require.NoError(t, json.Unmarshal([]byte(s.command("checkpoint", "export", "shop/orders").stdout), &c))
		return c
	}

	require.Equal(t, exported{SequenceNumber: 799, Generation: "old", Reset: true}, reset("--to sequence:799"))
	require.Equal(t, exported{SequenceNumber: 799, Generation: "new", Reset: true},
		reset("--to sequence:799 --generation new"))
}

// The record would be renamed, and its numbers up to 999 would hide the mirror's new events.
func TestCheckpointReset_FirstGenerationOfLedgerNeedsReapply(t *testing.T) {
	t.Parallel()
	s := see(t)
	s.put("/tenure/v1/local/shop/orders/checkpoint/0", `{"sequence_number":999,"ledger":"record=shop"}`)
	const reset = "checkpoint reset shop/orders 0 --to sequence:799 --generation new"

	s.command(strings.Fields(reset)...).require(t, exitUsage, "add --reapply")
	s.command(strings.Fields(reset+" --reapply")...).require(t, exitOK)
}

func TestCheckpointTruncate_RejectsBadInput(t *testing.T) {
	t.Parallel()
	s := see(t)

	for args, words := range map[string]string{
		"truncate orders/billing 3":                        "--after needs the sequence number",
		"truncate orders/billing 3 --after -2":             "--after needs the sequence number",
		"truncate orders/billing 3 --after 7":              "has no checkpoint with a sequence number",
		"truncate orders/billing 33 --after 7":             `there is no partition "33"`,
		"reset orders/billing 3 --to offset:abc --reapply": "--reapply needs a position with a sequence number",
	} {
		s.command(strings.Fields("checkpoint "+args)...).require(t, exitUsage, words)
	}

	s.command("checkpoint", "truncate", "orders/billing", "0", "--after", "7").
		require(t, exitFailure, "partition is owned")
}

func TestPause_ByOwnerIsReportedAsProblem(t *testing.T) {
	t.Parallel()
	s := see(t)
	s.put("/tenure/v1/local/shop/orders/checkpoint/0", `{"sequence_number":41}`)
	s.put("/tenure/v1/local/shop/orders/control/pause/0",
		`{"reason":"the stream has gone back","failed":true,"survived":"19"}`)

	require.Contains(t, s.command("partition", "list", "shop/orders").stdout, "FAILING, paused")
	require.Contains(t, s.command("group", "show", "shop/orders", "-o", "json").stdout, `"failing": 1`)

	shown := s.command("partition", "show", "shop/orders", "0").stdout
	require.Contains(t, shown, "the stream has gone back")
	require.NotContains(t, shown, "not lost")

	s.command("checkpoint", "truncate", "shop/orders", "0", "--after", "20").require(t, exitUsage, "19 or earlier")
	r := s.command("checkpoint", "truncate", "shop/orders", "0", "--after", "19")
	require.Contains(t, r.stderr, "tenure partition resume local/shop/orders 0")
}

const ordersPause = "/tenure/v1/local/shop/orders/control/pause/0"

// pauseAsTruncated stores a checkpoint, and then the pause of an owner that has seen its stream go back to 19.
func (s *seen) pauseAsTruncated(checkpoint string) {
	s.put("/tenure/v1/local/shop/orders/checkpoint/0", checkpoint)
	s.put(ordersPause, `{"reason":"the stream has gone back","failed":true,"survived":"19"}`)
}

func TestPartitionResume_NeedsTruncateAfterStreamWentBack(t *testing.T) {
	t.Parallel()
	s := see(t)

	for _, checkpoint := range []string{
		`{"sequence_number":41}`,
		`{"sequence_number":41,"reset":true}`,
		fmt.Sprintf(`{"sequence_number":7,"ahead":%q}`, seqset.Encode(7, 0, []seqset.Range{{From: 15, To: 25}})),
	} {
		s.pauseAsTruncated(checkpoint)
		s.operate("partition resume shop/orders 0").
			require(t, exitFailure, "tenure checkpoint truncate local/shop/orders 0 --after N", "--force")
		require.NotEmpty(t, s.stored(ordersPause))

		s.operate("checkpoint truncate shop/orders 0 --after 19").require(t, exitOK)
		s.operate("partition resume shop/orders 0").require(t, exitOK)
		require.Empty(t, s.stored(ordersPause))
	}
}

func TestPartitionResume_AcceptsNoResetInPlaceOfTruncate(t *testing.T) {
	t.Parallel()
	s := see(t)
	s.pauseAsTruncated(`{"sequence_number":41}`)

	// The database of an exactly-once handler would keep the numbers 20 to 41, and omit the new events that have them.
	s.operate("checkpoint reset shop/orders 0 --to sequence:19").require(t, exitOK)
	s.operate("partition resume shop/orders 0").require(t, exitFailure, "may miss new events")

	s.operate("checkpoint delete shop/orders 0").require(t, exitOK)
	s.operate("partition resume shop/orders 0").require(t, exitFailure, "may miss new events")
}

func TestPartitionResume_AcceptsOnlyResetToSurvivingEvent(t *testing.T) {
	t.Parallel()
	s := see(t)
	s.pauseAsTruncated(`{"sequence_number":41}`)
	s.operate("checkpoint truncate shop/orders 0 --after 19").require(t, exitOK)

	// The operator returns to the old position. The new events 20 to 41 would be missed.
	s.operate("checkpoint reset shop/orders 0 --to sequence:41").require(t, exitOK)
	s.operate("partition resume shop/orders 0").require(t, exitFailure, "may miss new events")

	s.operate("checkpoint reset shop/orders 0 --to sequence:19").require(t, exitOK)
	s.operate("partition resume shop/orders 0").require(t, exitOK)
}

func TestPartitionResume_ForceOverridesFalseAlarm(t *testing.T) {
	t.Parallel()
	s := see(t)
	s.pauseAsTruncated(`{"sequence_number":41}`)

	s.operate("partition resume shop/orders 0 --force").require(t, exitOK)
	require.Empty(t, s.stored(ordersPause))
}
