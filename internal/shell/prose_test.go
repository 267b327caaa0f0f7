package shell_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/tenure-go/tenure/internal/shell"
)

func TestComplete_AddsFlagsToEachCommand(t *testing.T) {
	t.Parallel()

	// The flags belong at each "^".
	for _, text := range []string{
		"run: tenure checkpoint reset o/b 1 --to earliest^",
		"run: tenure checkpoint reset o/b 1 --to earliest^.",
		"run: tenure checkpoint delete o/b 1^. Or else: tenure event skip o/b 1 5^. Then resume",
		"run: tenure event skip o/b 1 5^\nanother error",
		"run: tenure event skip o/b 1 5^; moving to bob",
		"run: tenure event skip o/b 1 5^ (for at least another 5m)",
		"accept their loss: tenure partition remove o/b --abandoned^",
		"run: tenure checkpoint reset --to earliest^ -- o/b -1",
		"run: tenure checkpoint delete o/b 'x: tenure event skip a. b'^",
		"employee 17: tenure must be positive. Run: tenure event skip o/b 1 5^",
		"employee 17: tenure of 'x: tenure event skip a. b'",
	} {
		stored := strings.ReplaceAll(text, "^", "")
		want := strings.ReplaceAll(text, "^", " --prefix '/my staging'")

		assert.Equal(t, want, shell.Complete(stored, []string{"--prefix", "/my staging"}))
		assert.Equal(t, stored, shell.Complete(stored, nil))
	}
}

func TestDropTruncated_KeepsOnlyWholeCommands(t *testing.T) {
	t.Parallel()

	const whole = "run: tenure checkpoint reset o/b 1 --to earliest. Or"

	for text, want := range map[string]string{
		whole + ": tenure checkpoint reset o/b 1 --to sequence:12…": whole + ": …",
		whole + ": tenure checkpoint reset o/b 'a. b…":              whole + ": …",
		whole + " wait for…":                                        whole + " wait for…",
		whole + ": tenure event skip o/b 1 5":                       whole + ": tenure event skip o/b 1 5",
	} {
		assert.Equal(t, want, shell.DropTruncated(text))
	}
}

// An operator's reason or a worker's log may have a complete command. Of two prefixes, the last one would win.
func TestComplete_KeepsCommandThatNamesItsEnvironment(t *testing.T) {
	t.Parallel()

	for _, text := range []string{
		"later run: tenure partition resume o/b 1 --prefix /staging",
		"later run: tenure partition resume o/b 1 --prefix=/other",
		"later run: tenure partition resume o/b 1 --endpoints other:2379",
		"later run: tenure partition resume o/b 1 --dev",
	} {
		assert.Equal(t, text, shell.Complete(text, []string{"--endpoints", "etcd:2379", "--prefix", "/staging"}))
	}
}

// A job's final error has the errors of its parts in parentheses.
func TestComplete_AddsFlagsBeforeClosingParenthesis(t *testing.T) {
	t.Parallel()

	const text = "1 of 1 parts have failed: 0 (run: tenure checkpoint delete o/b 0"
	assert.Equal(t, text+" --prefix /staging)", shell.Complete(text+")", []string{"--prefix", "/staging"}))
}
