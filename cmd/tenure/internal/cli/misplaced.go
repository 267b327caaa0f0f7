package cli

import (
	"cmp"
	"os"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"github.com/tenure-go/tenure/internal/redact"
)

// misplaced is a setting that should be the path of a file or directory but is not, often because it holds the secret
// itself. Errors from package os quote paths, so errors and logs replace the value with the setting's name.
type misplaced struct{ name, value string }

// pathFlags returns the flags, of all commands, that must name an existing file or directory. --dev-dir is not among
// them, because --dev creates that directory.
func pathFlags() []string {
	return []string{
		"cacert", "cert", "key", "password-file", // etcd
		"connection-string-file", "connection-string-dir", // Event Hubs
		"account-key-file", // the Blob gateway
	}
}

// fileVariables returns the environment variables that must name a file and have no corresponding flag.
func fileVariables() []string {
	return []string{"EVENTHUB_CONNECTION_STRING_FILE", "AZURE_CLIENT_CERTIFICATE_PATH", "AZURE_FEDERATED_TOKEN_FILE"}
}

// findMisplaced records the path settings whose file does not exist.
func (a *App) findMisplaced(flags *pflag.FlagSet) {
	flags.VisitAll(func(flag *pflag.Flag) {
		if slices.Contains(pathFlags(), flag.Name) {
			a.checkPath(cmp.Or(a.variables[flag.Name], "--"+flag.Name), flag.Value.String())
		}
	})

	for _, name := range fileVariables() {
		a.checkPath(name, a.Lookup.Get(name))
	}

	// If one value contains another and we replaced the shorter one first, the rest of the longer one would be shown.
	slices.SortStableFunc(a.misplaced, func(x, y misplaced) int { return len(y.value) - len(x.value) })
}

// checkPath records a setting as misplaced, unless its value is the path of something that exists.
func (a *App) checkPath(name, value string) {
	if _, err := os.Stat(value); err == nil {
		return
	}

	// A shorter text could be part of an ordinary word, which hide would garble.
	const minLength = 6

	// If the value has several lines, like a PEM key, a log may escape or indent them, and the whole value would no
	// longer match. So each line is also hidden on its own.
	for _, text := range append(strings.Split(value, "\n"), value) {
		text = strings.TrimSpace(text)
		if len(text) >= minLength {
			a.misplaced = append(a.misplaced, misplaced{name: name, value: text})
		}
	}
}

// hide removes secrets from the text of an error or a log line.
func (a *App) hide(text string) string {
	for _, m := range a.misplaced {
		text = strings.ReplaceAll(text, m.value, m.name)
	}

	return redact.Text(text)
}

// explainMisplaced removes secrets from an error's text, and adds a note if it contained the value of a misplaced
// setting.
func (a *App) explainMisplaced(text string) string {
	hidden := a.hide(text)
	for _, m := range a.misplaced {
		if strings.Contains(text, m.value) {
			return hidden + "\n  " + m.name + " must be the path of a file. Its value is not shown, because it may be a secret."
		}
	}

	return hidden
}
