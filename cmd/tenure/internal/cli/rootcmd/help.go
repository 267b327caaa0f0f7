package rootcmd

import (
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

const environmentHelp = `Every global flag except --dev can be set through an environment variable: TENURE_ENDPOINTS
sets --endpoints. Tenure also reads etcdctl's variables for the same flags (ETCDCTL_ENDPOINTS,
ETCDCTL_CACERT, ETCDCTL_USER, ...). consume and run also read TENURE_OWNER_ID, TENURE_TTL,
TENURE_DRAIN_TIMEOUT and TENURE_METRICS_ADDR, and serve reads the last three. Flags override
variables. --log-level info shows which variables were used.`

const exitStatusHelp = `Exit status:
    0  success, including when a signal stops consume, run, serve, monitor or peek --follow
    1  failure
    2  invalid flag, argument or environment variable
    3  etcd cannot be used: unreachable, wrong credentials or TLS settings, too old, or out of space
    4  Event Hubs cannot be used: unreachable, unknown event hub, or wrong credentials; or
       serve has stopped a program that did not follow a recreated event hub
    5  parts of a job failed permanently; all others are done
  126  run or serve cannot execute its program; 127: it cannot find it
  130  a signal interrupted a job or another command, or a second SIGINT forced an immediate exit
       (143: a second SIGTERM)
  141  the reader of standard output exited, as in "tenure peek ... | head"

If the program of "tenure serve -- PROGRAM" fails, the command exits with the program's status.`

// rootHelpTemplate begins with the commands. Cobra's has them after the description and the examples, which fill the
// first screen.
const rootHelpTemplate = `{{.Short}}
Usage: tenure COMMAND [flags]
{{range $group := .Groups}}
{{.Title}}{{range $.Commands}}{{if eq .GroupID $group.ID}}
  {{rpad .Name .NamePadding}} {{.Short}}{{end}}{{end}}
{{end}}
Other commands:{{range .Commands}}{{if not (or .GroupID .Hidden .IsAdditionalHelpTopicCommand)}}
  {{rpad .Name .NamePadding}} {{.Short}}{{end}}{{end}}

Help topics, for "tenure help TOPIC":{{range .Commands}}{{if .IsAdditionalHelpTopicCommand}}
  {{rpad .Name .NamePadding}} {{.Short}}{{end}}{{end}}

{{.Long}}

Examples:
{{.Example}}

Flags:
{{.LocalFlags.FlagUsagesWrapped 100 | trimTrailingWhitespaces}}

Use "tenure COMMAND --help" for more information about a command.
`

// helpTopics returns the pages of "tenure help" that describe no command.
func helpTopics() []*cobra.Command {
	return []*cobra.Command{
		{Use: "environment", Short: "Environment variables that set flags", Long: environmentHelp},
		{Use: "exit-status", Short: "What each exit status means", Long: exitStatusHelp},
	}
}

// configureHelp sets the layout of the help, which all subcommands inherit.
func configureHelp(root *cobra.Command) {
	root.SetUsageTemplate(usageTemplate(root.UsageTemplate()))
	root.SetHelpTemplate("{{if .HasParent}}" + root.HelpTemplate() + "{{else}}" + rootHelpTemplate + "{{end}}")

	printHelp := root.HelpFunc()
	root.SetHelpFunc(func(command *cobra.Command, args []string) {
		command.LocalFlags().VisitAll(func(flag *pflag.Flag) {
			if flag.Value.Type() == "bool" {
				flag.Value = plainSwitch{flag.Value}
			}
		})

		printHelp(command, args)
	})
}

// plainSwitch hides the method by which pflag recognizes a switch. It would print "[=true|false]" after each.
type plainSwitch struct{ pflag.Value }

// usageTemplate adapts cobra's template. It wraps the flags, and leaves the global ones to the help of the root
// command, because they would outnumber a subcommand's own.
func usageTemplate(standard string) string {
	return strings.NewReplacer(
		"Global Flags:\n{{.InheritedFlags.FlagUsages | trimTrailingWhitespaces}}",
		`For --endpoints, --dev and the other global flags, see "tenure --help".`,
		".FlagUsages", ".FlagUsagesWrapped 100",
	).Replace(standard)
}
