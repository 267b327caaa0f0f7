// Package brokengroups provides groups with known problems. Every screen must name the cause and the next step.
//
// It is for Tenure's own tests, and is not a supported API.
package brokengroups

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// Case is a group in which something is wrong.
type Case struct {
	Group string // below the namespace local
	Cause string // what the screens say
	Next  string // what to do

	records  map[string]string
	unleased string // the record that should have a lease but does not
}

// All returns the groups.
func All() []Case {
	at := func(ahead time.Duration) string { return time.Now().Add(ahead).Format(time.RFC3339Nano) }
	member := func(id, more string) string { return fmt.Sprintf(`{"owner_id":%q,"instance":%q%s}`, id, id, more) }
	own := func(id string) string {
		return fmt.Sprintf(`{"owner_id":%q,"last_modified_time":%q}`, id, at(-time.Minute))
	}
	group := func(partitions string) map[string]string {
		return map[string]string{
			"member/a": member("a", ""), "member/b": member("b", ""), "planner/current": `{"owner_id":"a"}`,
			"assignment/a": `{"partitions":["0"]}`, "assignment/b": partitions,
			"control/partitions": `{"partitions":["0"]}`, "ownership/0": own("a"),
		}
	}
	with := func(of map[string]string, more ...string) map[string]string {
		for i := 0; i < len(more); i += 2 {
			if of[more[i]] = more[i+1]; more[i+1] == "" { //nolint:gosec // They come in pairs.
				delete(of, more[i])
			}
		}
		return of
	}
	const none = `{"partitions":[]}`
	return []Case{
		{Group: "planner/blocked", records: with(group(none), "assignment/b", ""),
			Cause: "the planner a does not act: it has assigned nothing to b", Next: "the lease's TTL, restart a."},
		{Group: "part/hangs", records: with(group(none), "control/kind", `{"kind":"job"}`,
			"report/failure/0", `{"owner_id":"a","count":2,"seconds":240}`),
			Cause: "its handler has run for over 4m00s, on try 3", Next: "tenure partition release local/part/hangs 0 --force"},
		{Group: "record/unleased", records: with(group(none), "member/c", member("c", ""), "assignment/c", none),
			unleased: "member/c",
			Cause:    "1 record has no lease, as after a copy from another etcd: member/c", Next: "The planner deletes them"},
		{Group: "partition/fails", records: with(group(none), "report/failure/0",
			`{"owner_id":"a","count":7,"error":"certificate has expired\nof db-1","since":"`+at(-time.Hour)+`"}`),
			Cause: "partition 0 is failing: certificate has expired", Next: "tenure partition retry local/partition/fails 0"},
		{Group: "clock/wrong", records: with(group(none),
			"checkpoint/0", `{"sequence_number":1,"owner_id":"a","last_modified_time":"`+at(29*time.Hour+30*time.Minute)+`"}`),
			Cause: "the clock of a is ahead of this machine's by 1d05h", Next: "Correct the clock"},
	}
}

// Put writes all groups to an etcd.
func Put(tb testing.TB, client *clientv3.Client) {
	tb.Helper()
	ctx := context.Background()
	granted, err := client.Grant(ctx, 3600)
	require.NoError(tb, err)
	for _, t := range All() {
		for key, value := range t.records {
			var options []clientv3.OpOption
			if key != t.unleased {
				options = append(options, clientv3.WithLease(granted.ID))
			}
			_, err := client.Put(ctx, "/tenure/v1/local/"+t.Group+"/"+key, value, options...)
			require.NoError(tb, err)
		}
	}
}
