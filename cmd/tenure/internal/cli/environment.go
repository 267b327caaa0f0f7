package cli

import (
	"cmp"
	"encoding/json"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure/internal/etcd/connect"
	"github.com/tenure-go/tenure/internal/trim"
)

// LookupEnv is [os.LookupEnv].
type LookupEnv func(name string) (string, bool)

// Get returns the value of a variable, see [connect.Environment.Get].
func (lookup LookupEnv) Get(name string) string { return connect.Environment(lookup).Get(name) }

// Find returns the variable that sets a flag, and its value. Both are empty if there is none.
func (lookup LookupEnv) Find(flag string) (name, value string) {
	return connect.Environment(lookup).Find(flag)
}

// ListValue is a flag with several values, separated by commas or line breaks.
type ListValue struct {
	// All receives the values. What it holds initially is the default.
	All *[]string

	given bool
}

// String returns the values, separated by commas.
func (l *ListValue) String() string {
	if l.All == nil {
		return ""
	}

	return strings.Join(*l.All, ",")
}

// Type returns the name of the type for help texts.
func (l *ListValue) Type() string { return "list" }

// Set adds the values of one occurrence of the flag.
func (l *ListValue) Set(text string) error {
	// The first value replaces the default, and further ones are added.
	if !l.given {
		*l.All = nil
		l.given = true
	}

	*l.All = append(*l.All, connect.SplitList(text)...)
	return nil
}

// trimFlags trims white space from flag values. It rejects values in quotation marks, which a shell would have removed
// but a manifest or an environment file may keep.
func (a *App) trimFlags(flags *pflag.FlagSet) error {
	var p Problems
	flags.VisitAll(func(flag *pflag.Flag) {
		text := flag.Value.String()
		name := cmp.Or(a.variables[flag.Name], "--"+flag.Name)

		switch {
		case !flag.Changed:
			return
		case flag.Name == "reason", flag.Name == "user":
			// A reason, or the password in --user, may contain any character.
			return
		case flag.Value.Type() == "string":
			text = trim.Space(text)

			// It probably comes from an unset variable, and must not turn off TLS or select the Azure identity.
			p.Wantf(text != "" || !slices.Contains(pathFlags(), flag.Name), "%s must not be empty", name)

			// Any text is valid.
			_ = flag.Value.Set(text)
		case flag.Value.Type() != "list":
			return
		case isArray(text):
			p.Addf("%s is an array, as in JSON; write its entries as a,b, without brackets or quotation marks", name)
			return
		case !trim.HasQuotes(text):
			// The entry is not shown, because an endpoint may contain a password.
			i := slices.IndexFunc(connect.SplitList(text), trim.HasQuotes)
			p.Wantf(i < 0, "%s has quotation marks around entry %d; remove them", name, i+1)
		}

		p.Wantf(!trim.HasQuotes(text), "%s has quotation marks around its value; remove them", name)
	})

	return p.Err()
}

// isArray reports whether brackets or braces enclose a whole list, as JSON, YAML, Python and Postgres print one. Those
// within an entry are valid, as in [::1]:2379, the ID [draft] or a GUID in braces.
func isArray(list string) bool {
	first, _, _ := strings.Cut(list, ",")
	if strings.HasPrefix(list, "{") && strings.HasSuffix(list, "}") {
		return !strings.Contains(first, "}") || list == "{}"
	}

	if !strings.HasPrefix(list, "[") || !strings.HasSuffix(list, "]") {
		return false
	}

	return !strings.Contains(first, "]") || json.Valid([]byte(list)) || trim.HasQuotes(strings.Trim(list, "[]"))
}

// logVariables names the environment variables that the command uses.
func (a *App) logVariables() {
	used := slices.Sorted(maps.Values(a.variables))
	if find := a.Startup.SecretVariable; find != nil && find() != "" {
		used = append(used, find())
	}

	if len(used) > 0 {
		a.Log.Info("environment variables used", zap.Strings("variables", used))
	}
}

// readEnvironment fills in unset flags from environment variables, and returns the variables that were ignored because
// of --dev. No variable sets --dev itself, so the command line always shows whether the development etcd is used.
func (a *App) readEnvironment(command *cobra.Command) (ignored []string, err error) {
	flags := pflag.NewFlagSet("", pflag.ContinueOnError)
	flags.AddFlagSet(command.Root().PersistentFlags())
	for _, name := range a.Startup.Variables {
		flags.AddFlag(command.Flags().Lookup(name))
	}

	a.variables = make(map[string]string)
	var p Problems
	flags.VisitAll(func(flag *pflag.Flag) {
		name, value := a.Lookup.Find(flag.Name)
		excluded := a.Etcd.Dev && slices.Contains(connectionFlags(), flag.Name)
		switch {
		case flag.Changed:
			p.Wantf(!excluded, "--dev and --%s are mutually exclusive; --dev uses its own etcd", flag.Name)
		case name == "":
			// No variable is set for this flag.
		case flag.Name == "dev":
			// prepare logs that the variable is ignored.
		case excluded:
			ignored = append(ignored, name)
		case flags.Set(flag.Name, value) != nil:
			// The flag package's error quotes the value, which may contain a password.
			p.Addf("the environment variable %s is not a valid %s for --%s", name, flag.Value.Type(), flag.Name)
		default:
			a.variables[flag.Name] = name
		}
	})

	return ignored, p.Err()
}
