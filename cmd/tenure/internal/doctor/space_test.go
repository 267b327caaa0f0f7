package doctor

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
)

func TestJudgeDepartures(t *testing.T) {
	t.Parallel()

	all := []departures{{group: "none"}, {group: "few", count: 1, bytes: 10}, {group: "many", count: 9, bytes: 90}}
	named := func(node space) []string {
		return lists.Map(judgeDepartures(node, all), func(f inspect.Finding) string { return f.About })
	}

	require.Empty(t, named(space{used: 100, quota: 1000}), "there is room")
	require.Empty(t, named(space{used: 100}), "the quota is unknown")
	require.Empty(t, named(space{used: 1000, quota: 1000, isTight: true}), "something else fills etcd")

	require.Equal(t, []string{"many", "few"}, named(space{used: 100, quota: 400}))
	require.Equal(t, []string{"many", "few"}, named(space{used: 300, isTight: true}))
}
