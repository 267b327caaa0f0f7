package planner

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/internal/groups"
)

// Members of different groups belong to one pod if they have the same chosen owner id, host or process.
func TestPodsOf_GroupsByOwnerIDHostOrProcess(t *testing.T) {
	t.Parallel()
	members := roster{present: make(map[string]groups.MemberRecord), absent: map[string]bool{"static-0": true}}
	want := map[string]string{"static-0": "static-0"}
	for _, m := range []struct{ id, host, pod string }{
		{"chosen", "node", "chosen"},
		{"web-billing-0001", "web", "web-billing-0001"},
		{"pod-7-aaaaaaaabbbb", "pod-7", "pod-7"},
		{"laptop-ccccccccdddd", "laptop", "laptop-cccccccc"},
		{"laptop-eeeeeeeeffff", "laptop", "laptop-eeeeeeee"},
		{"gggggggghhhh", "", "gggggggg"},
	} {
		members.present[m.id], want[m.id] = groups.MemberRecord{OwnerID: m.id, Host: m.host}, m.pod
	}
	require.Equal(t, want, podsOf(members))
}
