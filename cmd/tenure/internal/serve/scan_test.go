package serve

import (
	"slices"
	"testing"

	"github.com/go-json-experiment/json"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

// aCheckpointLine is a line as the packages for Python and JavaScript send it.
const aCheckpointLine = `{"jsonrpc":"2.0","id":7,"method":"update_checkpoint","params":{"checkpoint":{` +
	`"fully_qualified_namespace":"example.servicebus.windows.net","eventhub_name":"orders","consumer_group":"$Default",` +
	`"partition_id":"7","sequence_number":123456,"offset":"123456789"},"timeout_ms":10000}}` + "\n"

// requireSameAsGeneral requires that the general decoder has the same result as scanUpdate, if that accepts a line.
func requireSameAsGeneral(t require.TestingT, line []byte) (accepted bool) {
	id, scanned, ok := scanUpdate(line)
	if !ok {
		return false
	}
	call, failed := parse(line)
	require.Nil(t, failed)
	require.Equal(t, methodUpdate, call.Method)
	require.Equal(t, call.ID, id)
	var decoded updateParams
	require.NoError(t, decodeStrictly(call.Params, &decoded))
	require.Equal(t, decoded, scanned)
	return true
}

func TestScan_MatchesGeneralDecoder(t *testing.T) {
	t.Parallel()
	require.True(t, requireSameAsGeneral(t, []byte(aCheckpointLine)))
	usual := rapid.StringMatching(`[ !#-\[\]-~]{0,20}`)
	rapid.Check(t, func(t *rapid.T) {
		isUsual, texts, least := rapid.Bool().Draw(t, "is usual"), usual, int64(0)
		if !isUsual {
			texts, least = rapid.OneOf(usual, usual, rapid.String()), -1<<62
		}
		numbers := rapid.Int64Range(least, 1<<52)
		params, err := json.Marshal(struct {
			Checkpoint checkpoint `json:"checkpoint"`
			TimeoutMS  int64      `json:"timeout_ms,omitzero"`
		}{checkpoint{
			group{texts.Draw(t, "namespace"), texts.Draw(t, "hub"), texts.Draw(t, "group")}, texts.Draw(t, "partition"),
			(*number)(rapid.Ptr(numbers, true).Draw(t, "sequence number")), rapid.Ptr(texts, true).Draw(t, "offset"),
		}, numbers.Draw(t, "timeout")})
		require.NoError(t, err)
		id, err := json.Marshal(numbers.Draw(t, "id"))
		require.NoError(t, err)
		line, err := json.Marshal(request{JSONRPC: jsonRPC, ID: id, Method: methodUpdate, Params: params})
		require.NoError(t, err)
		line = append(line, '\n')
		require.True(t, requireSameAsGeneral(t, line) || !isUsual, "%s is decoded slowly", line)

		// A line that was damaged, or written by other clients.
		from := rapid.IntRange(0, len(line)-1).Draw(t, "from")
		to := rapid.IntRange(from, min(from+3, len(line))).Draw(t, "to")
		other := rapid.SampledFrom([]string{"", `"`, "{", "}", ",", ":", " ", "0", "-", ".", "e", "null", `\n`, "\xff"})
		requireSameAsGeneral(t, slices.Concat(line[:from], []byte(other.Draw(t, "other")), line[to:]))
	})
}

func FuzzScanUpdate(f *testing.F) {
	f.Add([]byte(aCheckpointLine))
	f.Fuzz(func(t *testing.T, line []byte) { requireSameAsGeneral(t, line) })
}
