package top

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
	"github.com/tenure-go/tenure/internal/groups"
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
			require.Equal(t, strings.Count(shown, "retry local"), strings.Count(shown, "/staging"), shown)
		}
	}

	require.Contains(t, f.render(80, 24, screen.Ink{}), "second.csv --prefix /staging")
}

// The worst problem is cut after three lines, and here the owner's reason has a command.
func TestRender_WorstProblemDividesNoCommand(t *testing.T) {
	t.Parallel()

	f := sampleFrame()
	f.connection = []string{"--endpoints", "etcd-0.staging.example.com:2379", "--prefix", "/staging"}
	f.Found = []inspect.Finding{{
		Severity: inspect.Problem,
		What: "partition 1 is paused by its owner: the stream has gone back to sequence number 5 or earlier, and reuses " +
			"the later numbers. With N as the last event that has survived, or -1 if none has, run: tenure checkpoint " +
			"truncate local/orders/billing 1 --after N. If a reset or a skip has gone past the end, undo that and resume",
	}}

	for width := 80; width <= 240; width++ {
		shown := f.render(width, 24, screen.Ink{})
		require.Equal(t, strings.Count(shown, "  tenure "), strings.Count(shown, "/staging"), shown)
	}
}

func TestRender_NamesCommandThatIsTallerThanWindow(t *testing.T) {
	t.Parallel()

	// A job has 32 failed parts, which is the most that a command names.
	operands := []string{"local/files/may"}
	for i := range 32 {
		operands = append(operands, fmt.Sprintf("3f2b8c1e-9d4a-4b7e-8a65-0c1d2e3f4a%02d", i))
	}

	f := sampleFrame()
	f.Found = []inspect.Finding{{
		Severity: inspect.Problem,
		What:     "32 parts have failed",
		Do:       []advice.Advice{advice.Run("Retry:", "tenure partition retry", operands...)},
	}}

	// The first screen still has room for its table.
	first := f.render(80, 24, screen.Ink{})
	require.Contains(t, first, "to see this command: tenure partition retry …")
	require.Contains(t, first, "PARTITION")

	// The problems tab names it too, and shows it in a larger window.
	f.tab = problems
	require.Contains(t, f.render(80, 24, screen.Ink{}), "to see this command: tenure partition retry …")
	require.Contains(t, f.render(160, 24, screen.Ink{}), operands[32])
}

func TestRender_DetailsShowCommandThatFits(t *testing.T) {
	t.Parallel()

	// With these flags, the command has five lines.
	const key = "/staging/local/orders/billing/checkpoint/7"
	s := sampleSnapshot()
	s.Corrupt[key] = &tenure.RecordError{
		Key: key, Err: errors.New("run: tenure checkpoint reset local/orders/billing 7 --to earliest"),
	}

	f := frameOf(s)
	f.connection = []string{
		"--endpoints", "https://etcd-0.etcd.staging.svc.cluster.local:2379",
		"--cacert", "/etc/kubernetes/pki/etcd/staging/ca.crt",
		"--cert", "/etc/kubernetes/pki/etcd/staging/operator-client.crt",
		"--key", "/etc/kubernetes/pki/etcd/staging/operator-client.key", "--prefix", "/staging",
	}
	f.detail = &detail{partition: "7"}

	var seen strings.Builder
	for scroll := range 30 {
		f.scroll = scroll
		seen.WriteString(f.render(80, 12, screen.Ink{}))
	}

	require.Contains(t, seen.String(), "reset local/orders/billing 7")
}

// The table's last column has the owner's reason, and is cut at the window's edge.
func TestRender_TableShowsNoCommandWithoutPrefix(t *testing.T) {
	t.Parallel()

	s := sampleSnapshot()
	s.Controls.Paused["7"] = groups.Control{
		Failed: true, Reason: "run: tenure checkpoint truncate local/orders/billing 7 --after N",
	}

	f := frameOf(s)
	f.connection = []string{"--prefix", "/staging"}
	require.Contains(t, f.render(400, 24, screen.Ink{}), "run: …")

	for width := 80; width <= 240; width++ {
		shown := f.render(width, 24, screen.Ink{})
		require.Equal(t, strings.Count(shown, "--after N"), strings.Count(shown, "--after N --prefix /staging"), shown)
	}
}
