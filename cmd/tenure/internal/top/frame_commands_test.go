package top

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
)

func TestRender_ShowsCommandsWholeOrNotAtAll(t *testing.T) {
	t.Parallel()

	// Each command needs two lines, of which the second has the last part and the prefix.
	retry := advice.Run("Retry:", "tenure partition retry", "local/files/may", "a-report-of-may-2026.csv", "second.csv")
	f := sampleFrame()
	f.tab = problems
	f.connection = []string{"--prefix", "/staging"}
	f.Found = nil

	for range 8 {
		f.Found = append(f.Found, inspect.Finding{Severity: inspect.Problem, What: "failed", Do: []advice.Advice{retry}})
	}

	for height := range 25 {
		for scroll := range 10 {
			f.scroll = scroll
			shown := f.render(80, height, screen.Ink{})
			require.Equal(t, strings.Count(shown, "tenure partition"), strings.Count(shown, "/staging"), shown)
		}
	}

	require.Contains(t, f.render(80, 24, screen.Ink{}), "second.csv --prefix /staging")
}
