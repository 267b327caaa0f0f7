package inspect

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestAdvice_FormatsCommandsAndFlagsAsCode(t *testing.T) {
	t.Parallel()
	for advice, want := range map[string][]string{
		"Start the fleet -- or wait.":                    nil,
		"See: tenure member list 'a.net/b/$c, d'":        {"tenure member list 'a.net/b/$c, d'"},
		"Run: tenure partition release a.net/b/c 0. Or.": {"tenure partition release a.net/b/c 0"},
		"A limit (--stall-limit, or --ttl=1.5s) helps.":  {"--stall-limit", "--ttl=1.5s"},
		"etcdctl compact 7, then etcdctl defrag (slow)":  {"etcdctl compact 7", "etcdctl defrag"},
	} {
		var text string
		var found []string
		for _, span := range Spans(advice) {
			if text += span.Text; span.Code {
				found = append(found, span.Text)
			}
		}
		require.Equal(t, want, found)
		require.Equal(t, advice, text)
	}
}

func TestAdvice_WrapKeepsCommandsWhole(t *testing.T) {
	t.Parallel()
	const advice = "If it hangs: tenure partition pin a/b 0 --to pod-3 --force. Then wait."
	require.Equal(t, []string{advice}, wrapAdvice(advice, 0))
	require.Equal(t, []string{"If it hangs:", "tenure partition pin a/b 0 --to pod-3 --force.", "Then wait."},
		wrapAdvice(advice, 48))
	require.Equal(t, []string{"If it hangs:", `tenure partition pin a/b 0 \`, "  --to pod-3 --force.", "Then wait."},
		wrapAdvice(advice, 36))
}
