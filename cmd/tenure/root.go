package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/cluster"
	"github.com/tenure-go/tenure/cmd/tenure/internal/devetcd"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/internal/authfail"
	"github.com/tenure-go/tenure/internal/connect"
)

const longHelp = `Tenure shares the partitions of an event stream among the processes of a fleet. It stores each
partition's owner and checkpoint in etcd.

To get started, run "tenure demo". To troubleshoot, run "tenure doctor", which checks etcd and all
groups, and "tenure top", which shows a group live.

--endpoints selects your etcd, version 3.5.0 or newer (recommended: 3.5.33, 3.6.14, 3.7.1 or newer).
--dev uses a development etcd on this machine instead. It starts with the first --dev command and
stops a few seconds after the last one exits. All commands with the same --dev-dir share it, and
only you can connect to it. To start over, delete that directory.

Logs go to standard error.`

const examples = `  # See what Tenure does
  tenure demo

  # Run a program for each of 16 partitions. Run the same in a second terminal to share them
  tenure run --dev --group orders/billing --partitions 16 -- sleep 600

  # Look at the last events of an event hub, without consuming them
  tenure peek --group orders/support --last 10

  # Find out what is wrong with etcd or a group
  tenure doctor --endpoints localhost:2379

  # Watch a group
  tenure top --endpoints localhost:2379 orders/billing`

const defaultPrefix = "/tenure/v1"

// app executes one command line.
type app struct {
	stdout, stderr io.Writer
	lookup         lookupEnv
	log            *zap.Logger
	startup        startup

	// authFailures records when etcd or Event Hubs rejects our credentials, for /healthz.
	authFailures authfail.Log

	// The values of global flags.
	etcd      cluster.Settings
	devLinger time.Duration
	logLevel  string
	logFormat string

	globalFlags *pflag.FlagSet

	variables map[string]string // flag name to the environment variable that set it
	misplaced []misplaced       // longest value first
}

func (a *app) rootCommand() *cobra.Command {
	root := &cobra.Command{
		Use:               "tenure",
		Short:             "Partition ownership and checkpoints for consumer fleets, kept in etcd",
		Long:              longHelp,
		Example:           examples,
		Version:           ownVersion(),
		SilenceUsage:      true,
		SilenceErrors:     true,
		Args:              noCommand,
		RunE:              func(command *cobra.Command, _ []string) error { return command.Help() },
		PersistentPreRunE: a.startAs(startup{}),
	}

	root.SetVersionTemplate(versionText())
	configureHelp(root)
	root.SetOut(a.stdout)
	root.SetErr(a.stderr)
	root.SetFlagErrorFunc(func(command *cobra.Command, err error) error {
		return problem.MisuseWith(flagErrorText(err), seeHelp(command))
	})

	a.globalFlags = root.PersistentFlags()
	a.addFlags(a.globalFlags)

	add := func(title string, commands ...*cobra.Command) {
		root.AddGroup(&cobra.Group{ID: title, Title: title})
		for _, command := range commands {
			command.GroupID = title
		}

		root.AddCommand(commands...)
	}

	add("Try Tenure and develop with it:", a.demoCommand(), a.devCommand())
	add("Handle events:", a.runCommand(), a.consumeCommand(), a.serveCommand())
	add("Find problems:", a.peekCommand(), a.doctorCommand(), a.topCommand(), a.monitorCommand())
	add("Show and control a fleet:", a.groupCommand(), a.memberCommand(), a.partitionCommand(), a.checkpointCommand(),
		a.eventCommand())

	root.AddCommand(a.versionCommand(), a.devEtcdCommand(), a.manCommand())
	root.AddCommand(helpTopics()...)
	rejectUndeclared(root.Commands())
	return root
}

// startup is what a command declares about its logging and its environment. The zero value suits a command that prints
// a result and exits: it logs only warnings, and gives up if etcd does not respond.
type startup struct {
	// serves means that the command runs until a signal stops it or its job is done. It logs at level info, and waits for
	// etcd.
	serves bool

	// hasOutput means that it nevertheless logs only warnings to a terminal, where the log would bury its output.
	hasOutput bool

	// variables lists the command's own flags that environment variables can set, in addition to the global ones.
	variables []string
}

// startAs returns a command's PersistentPreRunE, which sets the command's defaults and applies the global flags.
func (a *app) startAs(s startup) func(*cobra.Command, []string) error {
	return func(command *cobra.Command, _ []string) error {
		flags := command.Root().PersistentFlags()
		a.startup = s

		if !flags.Changed("log-level") {
			isInteractive := s.hasOutput && isTerminal(a.stderr)

			a.logLevel = "warn"
			if s.serves && !isInteractive {
				a.logLevel = "info"
			}
		}

		err := a.prepare(command)

		// This comes after prepare, because a variable may set --dial-timeout.
		a.etcd.Wait = s.serves && !flags.Changed("dial-timeout")
		return err
	}
}

// commands returns a command that only has subcommands.
func commands(use, short, long string, of ...*cobra.Command) *cobra.Command {
	parent := &cobra.Command{
		Use: use, Short: short, Long: long, Args: noCommand,
		RunE: func(command *cobra.Command, _ []string) error { return command.Help() },
	}

	parent.AddCommand(of...)
	return parent
}

// noCommand validates the arguments of a command that only has subcommands, where any argument is a mistyped
// subcommand.
func noCommand(command *cobra.Command, args []string) error {
	if len(args) == 0 {
		return nil
	}

	do := seeHelp(command)
	if meant := suggestions(command, args[0]); len(meant) > 0 {
		do = advice.Text("Did you mean " + strings.Join(meant, " or ") + "?")
	}

	_, name, _ := strings.Cut(command.CommandPath()+" "+args[0], " ")
	return problem.MisuseWith(fmt.Sprintf("there is no command %q", name), do)
}

func seeHelp(command *cobra.Command) advice.Advice { return advice.Help("See:", command.CommandPath()) }

// suggestions returns the subcommands that the user may have meant: those that list word in SuggestFor, or else those
// with a similar name. Similar names can mean different things, so they never include destructive commands.
func suggestions(command *cobra.Command, word string) (meant []string) {
	for _, c := range command.Commands() {
		if slices.Contains(c.SuggestFor, word) {
			meant = append(meant, c.Name())
		}
	}

	if len(meant) > 0 {
		return meant
	}

	command.SuggestionsMinimumDistance = 2 // as cobra itself does
	return slices.DeleteFunc(command.SuggestionsFor(word), func(name string) bool {
		return slices.Contains([]string{"delete", "remove", "forget"}, name)
	})
}

func (a *app) addFlags(flags *pflag.FlagSet) {
	flags.Var(&listValue{all: &a.etcd.Endpoints}, "endpoints", "client `addresses` of etcd, separated by commas")
	flags.StringVar(&a.etcd.CACert, "cacert", "", "`file` with the CA certificates that verify etcd (PEM)")
	flags.StringVar(&a.etcd.Cert, "cert", "", "`file` with the client certificate for etcd (PEM)")
	flags.StringVar(&a.etcd.Key, "key", "", "`file` with the key of --cert (PEM)")
	flags.BoolVar(&a.etcd.InsecureSkipVerify, "insecure-skip-tls-verify", false,
		"do not verify etcd's certificate (for tests only)")
	flags.StringVar(&a.etcd.User, "user", "",
		"etcd `user`; the password comes from TENURE_PASSWORD or --password-file")
	flags.StringVar(&a.etcd.PasswordFile, "password-file", "", "`file` with the password of --user")
	flags.StringVar(&a.etcd.Prefix, "prefix", defaultPrefix, "`prefix` of all Tenure keys in etcd")
	flags.DurationVar(&a.etcd.DialTimeout, "dial-timeout", 10*time.Second,
		"how long to wait for etcd at startup; by default, consume, run, serve and monitor wait until it responds")
	flags.BoolVar(&a.etcd.Dev, "dev", false, "use a development etcd on this machine, and start it if necessary")
	flags.StringVar(&a.etcd.DevDir, "dev-dir", "",
		"data `directory` for --dev, initially empty (default: tenure/dev in your cache directory)")
	flags.DurationVar(&a.devLinger, "dev-linger", devetcd.DefaultLinger,
		"how long the --dev etcd keeps running after its last client has disconnected")
	flags.StringVar(&a.logLevel, "log-level", "",
		"debug, info, warn or error (default: info for serve and monitor, and for run and consume unless they log to a "+
			"terminal; otherwise warn)")

	flags.StringVar(&a.logFormat, "log-format", formatConsole, "console or json")
	flags.Lookup("dev-linger").Hidden = true
}

// connectionFlags returns the flags for connecting to the user's own etcd. They cannot be combined with --dev.
func connectionFlags() []string {
	return []string{"endpoints", "cacert", "cert", "key", "insecure-skip-tls-verify", "user", "password-file"}
}

// prepare validates the global flags, sets them from the environment, and opens the log.
func (a *app) prepare(command *cobra.Command) error {
	ignored, err := a.readEnvironment(command)
	if err == nil {
		err = a.trimFlags(command.Flags())
	}

	if err != nil {
		return err
	}

	// Find secrets in path settings before anything is logged.
	a.findMisplaced(command.Flags())

	log, err := newLogger(a.stderr, a.logFormat, a.logLevel, a.hide)
	if err != nil {
		// There is no log yet, so report prints text.
		a.logFormat = formatConsole
		return err
	}

	a.log = log

	if len(ignored) > 0 {
		a.log.Info("environment variables ignored", zap.Strings("variables", ignored), zap.String("because_of", "--dev"))
	}

	for flag, variable := range a.variables {
		a.log.Info("environment variable used", zap.String("flag", "--"+flag), zap.String("variable", variable))
	}

	if variable, _ := a.lookup.find("dev"); variable != "" && !a.etcd.Dev {
		a.log.Warn("environment variable ignored, give --dev as a flag", zap.String("variable", variable))
	}

	prefix := strings.TrimRight(a.etcd.Prefix, "/")
	if prefix == "" {
		return problem.Misuse(fmt.Sprintf("--prefix must not be %q", a.etcd.Prefix),
			"Use a prefix such as "+defaultPrefix+", or omit --prefix.")
	}

	a.etcd.Prefix = prefix

	if a.etcd.Dev {
		if err := a.prepareDev(); err != nil {
			return err
		}

		if dryRun, _ := command.Flags().GetBool("dry-run"); dryRun && !devetcd.Exists(a.etcd.DevDir) {
			return problem.Misuse("there is no --dev etcd in "+a.etcd.DevDir+", and --dry-run does not create one",
				"Check --dev-dir. Any command without --dry-run creates an empty one.")
		}

		return nil
	}

	if a.etcd.FindPassword(connect.Environment(a.lookup)) && a.variables["user"] == "" {
		a.log.Warn("other users of this machine can see the password in --user; use TENURE_PASSWORD or --password-file")
	}

	return nil
}

// prepareDev sets the directory of the development etcd, and the command line that starts it.
func (a *app) prepareDev() error {
	if a.etcd.DevDir == "" {
		cache, err := os.UserCacheDir()
		if err != nil {
			return &problem.Error{Kind: problem.Usage, What: "--dev found no cache directory for its data",
				Do: advice.Text("Specify a directory with --dev-dir."), Err: err}
		}

		a.etcd.DevDir = filepath.Join(cache, "tenure", "dev")
	}

	dir, err := filepath.Abs(a.etcd.DevDir)
	if err != nil {
		return fmt.Errorf("find the directory of --dev-dir: %w", err)
	}

	a.etcd.DevDir = dir
	a.etcd.DevCommand = []string{thisProgram(), devEtcdName, dir, "--dev-linger", a.devLinger.String()}
	return nil
}

// flagErrorText describes an error in the flags. For a value of the wrong type, pflag quotes the error of a function
// such as strconv.ParseInt, which does not say what would be right.
func flagErrorText(err error) string {
	invalid, isInvalid := errors.AsType[*pflag.InvalidValueError](err)
	if !isInvalid {
		return err.Error()
	}

	var want string
	switch invalid.GetFlag().Value.Type() {
	case "bool":
		want = "true or false"
	case "duration":
		want = "a duration such as 30s or 5m"
	case "int", "int64":
		want = "an integer"
	default:
		return err.Error()
	}

	return strings.TrimSuffix(err.Error(), invalid.Unwrap().Error()) + "must be " + want
}
