//go:build unix

package shell_test

import (
	"encoding/json"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/internal/redact"
	"github.com/tenure-go/tenure/internal/shell"
)

func TestCommand_QuotesOnlyWhatNeedsIt(t *testing.T) {
	t.Parallel()

	for operand, want := range map[string]string{
		"ns.example/orders/billing": "tenure top ns.example/orders/billing --dev",
		"orders/$default":           "tenure top 'orders/$default' --dev",
		"März (1).log":              "tenure top 'März (1).log' --dev",
		"ann's.log":                 `tenure top $'ann\047s.log' --dev`,
		"--all":                     "tenure top --dev -- --all",
	} {
		require.Equal(t, want, shell.Command("tenure top", operand).With("--dev").String())
	}
}

// paste runs a command line of tenure in a shell, and returns its arguments. The shell must do nothing else.
func paste(t *testing.T, program, line string) []string {
	t.Helper()

	command := testkit.Command(program, "-c", `tenure() { printf '%s\0' "$@"; }; `+line)
	command.Dir = t.TempDir()
	command.Env = []string{"PATH=" + command.Dir, "HOME=" + command.Dir}

	output, err := command.CombinedOutput()
	require.NoError(t, err, "%s: %s: %s", program, line, output)

	created, err := os.ReadDir(command.Dir)
	require.NoError(t, err)
	require.Empty(t, created, "%s: %s", program, line)

	return strings.Split(strings.TrimSuffix(string(output), "\x00"), "\x00")
}

// A name reaches the command unchanged, and no part of it is executed, even if the line is copied from a log.
func FuzzCommand(f *testing.F) {
	for _, name := range []string{
		"", "a b", "$HOME", "~", "*", "=sh", "a.", "a. b: tenure c", "#", "{a,b}", `a\`, "é\xff\u202e", "a\n>marker\x001",
		"a'$(>marker)'.log", "a\"`>marker`\"", `\';>marker;'`, "password=", "$(>marker)@ x://ann:",
	} {
		f.Add(name)
	}

	// These shells know dollar-single-quotes. sh may not.
	var shells []string
	for _, name := range []string{"bash", "zsh"} {
		if path, err := exec.LookPath(name); err == nil {
			shells = append(shells, path)
		}
	}

	if len(shells) == 0 {
		f.Skip("needs bash or zsh")
	}

	f.Fuzz(func(t *testing.T, name string) {
		if len(name) > 1000 {
			t.Skip("the line might exceed the limit of an argument")
		}

		line := shell.Command("tenure").With(name, name, "end")

		// A screen finds the command in a sentence.
		_, words, after := shell.Cut("to fix it, run: " + line.String() + ". Then resume")
		require.Equal(t, line.Words(), words)
		require.Equal(t, "Then resume", after)

		argument := strings.ReplaceAll(name, "\x00", "\ufffd")
		for _, program := range shells {
			require.Equal(t, []string{argument, argument, "end"}, paste(t, program, line.String()), program)
		}

		// A log escapes the line, and hides what looks like a secret. That may change the name, but must not unquote it.
		var escaped strings.Builder
		encoder := json.NewEncoder(&escaped)
		encoder.SetEscapeHTML(false)
		require.NoError(t, encoder.Encode(line.String()))

		logged := strings.Trim(escaped.String(), "\"\n")
		for _, program := range append([]string{"sh"}, shells...) {
			require.Len(t, paste(t, program, logged), 3, program)
		}

		paste(t, "sh", redact.Text(logged))
	})
}

// A shell would not end this word at its second apostrophe, so it must not be shown as a command.
func TestCut_AcceptsOnlyWordsOfQuote(t *testing.T) {
	t.Parallel()

	_, words, _ := shell.Cut(`partition x: tenure $'\' 'y'. It fails`)
	require.Empty(t, words)
}
