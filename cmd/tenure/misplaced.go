package main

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

// fileVariables returns the environment variables that must name a file and have no corresponding flag.
func fileVariables() []string {
	return []string{"EVENTHUB_CONNECTION_STRING_FILE", "AZURE_CLIENT_CERTIFICATE_PATH", "AZURE_FEDERATED_TOKEN_FILE"}
}

// findMisplaced records the path settings whose file does not exist. It recognizes path flags by their usage text.
func (a *app) findMisplaced(flags *pflag.FlagSet) {
	// Shorter values could occur in other words.
	const least = 6
	add := func(name, value string) {
		if _, err := os.Stat(value); err == nil {
			return
		}

		// Logs and screens break lines.
		for _, line := range append(strings.Split(value, "\n"), value) {
			if line = strings.TrimSpace(line); len(line) >= least {
				a.misplaced = append(a.misplaced, misplaced{name, line})
			}
		}
	}

	flags.VisitAll(func(flag *pflag.Flag) {
		kind, _ := pflag.UnquoteUsage(flag)
		if (kind == "file" || kind == "directory") && flag.Name != "dev-dir" { // --dev creates that directory.
			add(cmp.Or(a.variables[flag.Name], "--"+flag.Name), flag.Value.String())
		}
	})

	for _, name := range fileVariables() {
		add(name, a.lookup.get(name))
	}

	slices.SortStableFunc(a.misplaced, func(x, y misplaced) int { return len(y.value) - len(x.value) })
}

// hide removes secrets from the text of an error or a log line.
func (a *app) hide(text string) string {
	for _, m := range a.misplaced {
		text = strings.ReplaceAll(text, m.value, m.name)
	}

	return redact.Text(text)
}

// explainMisplaced removes secrets from an error's text, and adds a note if it contained the value of a misplaced
// setting.
func (a *app) explainMisplaced(text string) string {
	hidden := a.hide(text)
	for _, m := range a.misplaced {
		if strings.Contains(text, m.value) {
			return hidden + "\n  " + m.name + " must be the path of a file. Its value is not shown, because it may be a secret."
		}
	}

	return hidden
}
