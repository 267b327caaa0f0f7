package cli

import (
	"os"
	"slices"
	"strings"

	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/internal/shell"
)

// ConnectionArgs returns the flags that an advised command needs to reach the same etcd and prefix as this one. It
// omits those that came from the environment, which the pasted command shares, and those that may contain a secret.
func (a *App) ConnectionArgs() (flags []string) {
	for _, name := range append(connectionFlags(), "dev", "dev-dir", "prefix") {
		flag := a.globalFlags.Lookup(name)
		value := flag.Value.String()

		switch {
		case !a.IsOnCommandLine(name), maybeSecret(name, value):
		case flag.Value.Type() == "bool":
			flags = append(flags, strings.TrimSuffix("--"+name+"="+value, "=true"))
		case name == "user":
			user, _, _ := strings.Cut(value, ":")
			flags = append(flags, "--user", user)
		default:
			flags = append(flags, "--"+name, value)
		}
	}

	return flags
}

// completeAdvice adds this command's flags to the advice of its error: those that select an etcd, and --dry-run if the
// advised command has that too. Otherwise an operator who has asked for a preview would paste the real change.
func (a *App) completeAdvice(step advice.Advice) advice.Advice {
	if a.dryRun != nil && step.Name() != "" {
		advised, _, err := a.dryRun.Root().Find(strings.Fields(step.Name())[1:])
		if err == nil && advised.Flags().Lookup("dry-run") != nil {
			step = step.With("--dry-run")
		}
	}

	return step.Connected(a.ConnectionArgs())
}

// completeProse adds the flags that select an etcd to the commands that an error of the libraries advises.
func (a *App) completeProse(text string) string {
	flags := a.ConnectionArgs()

	lines := strings.Split(text, "\n")
	for i, line := range lines {
		// The indented lines are steps of advice, which have their flags.
		if !strings.HasPrefix(line, " ") {
			lines[i] = shell.Complete(line, flags)
		}
	}

	return strings.Join(lines, "\n")
}

// maybeSecret reports whether a flag may hold a password or a key instead of an address or a path. [App.hide] does not
// suffice, because errors in the arguments are reported before it knows the [misplaced] settings.
func maybeSecret(flag, value string) bool {
	if slices.Contains(pathFlags(), flag) {
		_, err := os.Stat(value)
		return err != nil
	}

	return flag == "endpoints" && strings.Contains(value, "@")
}

// NewPage returns an empty page of the given width, whose advised commands can be pasted.
func (a *App) NewPage(width int) *inspect.Page {
	return &inspect.Page{Width: width, Connection: a.ConnectionArgs()}
}
