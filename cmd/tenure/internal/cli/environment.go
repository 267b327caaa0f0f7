package main

import (
	"cmp"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/tenure-go/tenure/internal/connect"
	"github.com/tenure-go/tenure/internal/trim"
)

// lookupEnv is [os.LookupEnv].
type lookupEnv func(name string) (string, bool)

func (lookup lookupEnv) get(name string) string { return connect.Environment(lookup).Get(name) }

func (lookup lookupEnv) find(flag string) (name, value string) {
	return connect.Environment(lookup).Find(flag)
}

// deploymentFlags returns the flags of run and consume that can be set through the same environment variables as in Go
// programs. The chart uses these variables, so it does not need to know which program it runs.
func deploymentFlags() []string { return []string{"owner-id", "ttl", "drain-timeout", "metrics-addr"} }

// withoutDeployment removes the variables for [deploymentFlags]. Otherwise a worker that uses Tenure itself would
// inherit this process's owner ID and port.
func withoutDeployment(environment []string) []string {
	return slices.DeleteFunc(environment, func(variable string) bool {
		return slices.ContainsFunc(deploymentFlags(), func(flag string) bool {
			return strings.HasPrefix(variable, connect.Variables(flag)[0]+"=")
		})
	})
}

// withoutPasswords removes the variables that contain etcd's password. Workers do not need it, and might write their
// environment to a log or a crash report.
func withoutPasswords(environment []string) []string {
	return slices.DeleteFunc(environment, func(variable string) bool {
		name, value, _ := strings.Cut(variable, "=")
		isUserWithPassword := slices.Contains(connect.Variables("user"), name) && strings.Contains(value, ":")
		return slices.Contains(connect.Variables("password"), name) || isUserWithPassword
	})
}

// listValue is a flag with several values, separated by commas or line breaks.
type listValue struct {
	all   *[]string
	given bool
}

func (l *listValue) String() string {
	if l.all == nil {
		return ""
	}

	return strings.Join(*l.all, ",")
}

func (l *listValue) Type() string { return "list" }

func (l *listValue) Set(text string) error {
	// The first value replaces the default, and further ones are added.
	if !l.given {
		*l.all = nil
		l.given = true
	}

	*l.all = append(*l.all, connect.SplitList(text)...)
	return nil
}

// trimFlags trims white space from flag values. It rejects values in quotation marks, which a shell would have removed
// but a manifest or an environment file may keep.
func (a *app) trimFlags(flags *pflag.FlagSet) error {
	var p problems
	flags.VisitAll(func(flag *pflag.Flag) {
		text := flag.Value.String()
		switch {
		case !flag.Changed:
			return
		case flag.Name == "reason", flag.Name == "user":
			// A reason, or the password in --user, may contain any character.
			return
		case flag.Value.Type() == "string":
			text = trim.Space(text)

			// Any text is valid.
			_ = flag.Value.Set(text)
		case flag.Value.Type() != "list":
			return
		}

		p.wantf(!trim.HasQuotes(text), "%s has quotation marks around its value; remove them",
			cmp.Or(a.variables[flag.Name], "--"+flag.Name))
	})

	return p.err()
}

// readEnvironment fills in unset flags from environment variables, and returns the variables that were ignored because
// of --dev. No variable sets --dev itself, so the command line always shows whether the development etcd is used.
func (a *app) readEnvironment(command *cobra.Command) (ignored []string, err error) {
	flags := pflag.NewFlagSet("", pflag.ContinueOnError)
	flags.AddFlagSet(command.Root().PersistentFlags())
	for _, name := range a.startup.variables {
		flags.AddFlag(command.Flags().Lookup(name))
	}

	a.variables = make(map[string]string)
	var p problems
	flags.VisitAll(func(flag *pflag.Flag) {
		name, value := a.lookup.find(flag.Name)
		excluded := a.etcd.Dev && slices.Contains(connectionFlags(), flag.Name)
		switch {
		case flag.Changed:
			p.wantf(!excluded, "--dev and --%s are mutually exclusive; --dev uses its own etcd", flag.Name)
		case name == "":
			// No variable is set for this flag.
		case flag.Name == "dev":
			// prepare logs that the variable is ignored.
		case excluded:
			ignored = append(ignored, name)
		case flags.Set(flag.Name, value) != nil:
			// The flag package's error quotes the value, which may contain a password.
			p.addf("the environment variable %s is not a valid %s for --%s", name, flag.Value.Type(), flag.Name)
		default:
			a.variables[flag.Name] = name
		}
	})

	return ignored, p.err()
}
