package cli

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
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
	"github.com/tenure-go/tenure/internal/etcd/connect"
	"github.com/tenure-go/tenure/internal/record"
)

// App executes one command line.
type App struct {
	// Stdout receives results, and Stderr the log, notes and errors.
	Stdout, Stderr io.Writer

	// IsAttended means that Stderr is a terminal, so a long command shows its progress.
	IsAttended bool

	// Lookup reads the environment.
	Lookup LookupEnv

	// Log writes to Stderr once the command has started, see [App.StartAs].
	Log *zap.Logger

	// Startup is what the running command has declared.
	Startup Startup

	// AuthFailures records when etcd or Event Hubs rejects our credentials, for /healthz.
	AuthFailures authfail.Log

	// The values of global flags.
	Etcd      cluster.Settings
	DevLinger time.Duration
	LogFormat string
	logLevel  string

	globalFlags *pflag.FlagSet
	variables   map[string]string // flag name to the environment variable that set it
	misplaced   []misplaced       // longest value first
	dryRun      *cobra.Command    // the running command if it has --dry-run set, or else nil
}

// Startup is what a command declares about its logging and its environment. The zero value suits a command that prints
// a result and exits: it logs only warnings, and gives up if etcd does not respond.
type Startup struct {
	// Serves means that the command runs until a signal stops it or its job is done. It logs at level info, and waits for
	// etcd.
	Serves bool

	// HasOutput means that it nevertheless logs only warnings to a terminal, where the log would bury its output.
	HasOutput bool

	// Variables lists the command's own flags that environment variables can set, in addition to the global ones.
	Variables []string

	// SecretVariable, if set, returns the name of a variable that the command reads without a flag, or "". The log names
	// it together with the others.
	SecretVariable func() string
}

// StartAs returns a command's PersistentPreRunE, which sets the command's defaults and applies the global flags.
func (a *App) StartAs(s Startup) func(*cobra.Command, []string) error {
	return func(command *cobra.Command, _ []string) error {
		flags := command.Root().PersistentFlags()
		a.Startup = s

		if isDryRun, _ := command.Flags().GetBool("dry-run"); isDryRun {
			a.dryRun = command
		}

		if !flags.Changed("log-level") {
			isInteractive := s.HasOutput && IsTerminal(a.Stderr)

			a.logLevel = "warn"
			if s.Serves && !isInteractive {
				a.logLevel = "info"
			}
		}

		err := a.prepare(command)

		// This comes after prepare, because a variable may set --dial-timeout.
		a.Etcd.Wait = s.Serves && !flags.Changed("dial-timeout")
		return err
	}
}

// DefineGlobalFlags adds the flags that all commands accept to the root command's persistent flags.
func (a *App) DefineGlobalFlags(flags *pflag.FlagSet) {
	a.globalFlags = flags

	flags.Var(&ListValue{All: &a.Etcd.Endpoints}, "endpoints", "client `addresses` of etcd, separated by commas")
	flags.StringVar(&a.Etcd.CACert, "cacert", "", "`file` with the CA certificates that verify etcd (PEM)")
	flags.StringVar(&a.Etcd.Cert, "cert", "", "`file` with the client certificate for etcd (PEM)")
	flags.StringVar(&a.Etcd.Key, "key", "", "`file` with the key of --cert (PEM)")
	flags.BoolVar(&a.Etcd.InsecureSkipVerify, "insecure-skip-tls-verify", false,
		"do not verify etcd's certificate (for tests only)")
	flags.StringVar(&a.Etcd.User, "user", "",
		"etcd `user`; the password comes from TENURE_PASSWORD or --password-file")
	flags.StringVar(&a.Etcd.PasswordFile, "password-file", "", "`file` with the password of --user")
	flags.StringVar(&a.Etcd.Prefix, "prefix", record.DefaultPrefix, "`prefix` of all Tenure keys in etcd")
	flags.DurationVar(&a.Etcd.DialTimeout, "dial-timeout", 10*time.Second,
		"how long to wait for etcd at startup; by default, consume, run, serve and monitor wait until it responds")
	flags.BoolVar(&a.Etcd.Dev, "dev", false, "use a development etcd on this machine, and start it if necessary")
	flags.StringVar(&a.Etcd.DevDir, "dev-dir", "",
		"data `directory` for --dev, initially empty (default: tenure/dev in your cache directory)")
	flags.DurationVar(&a.DevLinger, "dev-linger", devetcd.DefaultLinger,
		"how long the --dev etcd keeps running after its last client has disconnected")
	flags.StringVar(&a.logLevel, "log-level", "",
		"debug, info, warn or error (default: info for serve and monitor, and for run and consume unless they log to a "+
			"terminal; otherwise warn)")

	flags.StringVar(&a.LogFormat, "log-format", formatConsole, "console or json")
	flags.Lookup("dev-linger").Hidden = true
}

// IsOnCommandLine reports whether a global flag was given as an argument, as opposed to an environment variable.
func (a *App) IsOnCommandLine(flag string) bool {
	return a.globalFlags.Changed(flag) && a.variables[flag] == ""
}

// connectionFlags returns the flags for connecting to the user's own etcd. They cannot be combined with --dev.
func connectionFlags() []string {
	return []string{"endpoints", "cacert", "cert", "key", "insecure-skip-tls-verify", "user", "password-file"}
}

// prepare validates the global flags, sets them from the environment, and opens the log.
func (a *App) prepare(command *cobra.Command) error {
	ignored, err := a.readEnvironment(command)
	if err == nil {
		err = a.trimFlags(command.Flags())
	}

	if err != nil {
		return err
	}

	// Find secrets in path settings before anything is logged.
	a.findMisplaced(command.Flags())

	log, err := newLogger(a.Stderr, a.LogFormat, a.logLevel, a.hide)
	if err != nil {
		// There is no log yet, so Report prints text.
		a.LogFormat = formatConsole
		return err
	}

	a.Log = log

	if len(ignored) > 0 {
		a.Log.Info("environment variables ignored", zap.Strings("variables", ignored), zap.String("because_of", "--dev"))
	}

	a.logVariables()

	if variable, _ := a.Lookup.Find("dev"); variable != "" && !a.Etcd.Dev {
		a.Log.Warn("environment variable ignored, give --dev as a flag", zap.String("variable", variable))
	}

	prefix := strings.TrimRight(a.Etcd.Prefix, "/")
	if prefix == "" {
		return problem.Misuse(fmt.Sprintf("--prefix must not be %q", a.Etcd.Prefix),
			"Use a prefix such as "+record.DefaultPrefix+", or omit --prefix.")
	}

	a.Etcd.Prefix = prefix

	if a.Etcd.Dev {
		if err := a.PrepareDev(); err != nil {
			return err
		}

		if a.dryRun != nil && !devetcd.Exists(a.Etcd.DevDir) {
			return problem.Misuse("there is no --dev etcd in "+a.Etcd.DevDir+", and --dry-run does not create one",
				"Check --dev-dir. Any command without --dry-run creates an empty one.")
		}

		return nil
	}

	if a.Etcd.FindPassword(connect.Environment(a.Lookup)) && a.variables["user"] == "" {
		a.Log.Warn("other users of this machine can see the password in --user; use TENURE_PASSWORD or --password-file")
	}

	return nil
}

// PrepareDev sets the directory of the development etcd, and the command line that starts it.
func (a *App) PrepareDev() error {
	if a.Etcd.DevDir == "" {
		cache, err := os.UserCacheDir()
		if err != nil {
			return &problem.Error{Kind: problem.Usage, What: "--dev found no cache directory for its data",
				Do: advice.Text("Specify a directory with --dev-dir."), Err: err}
		}

		a.Etcd.DevDir = filepath.Join(cache, "tenure", "dev")
	}

	dir, err := filepath.Abs(a.Etcd.DevDir)
	if err != nil {
		return fmt.Errorf("find the directory of --dev-dir: %w", err)
	}

	a.Etcd.DevDir = dir
	a.Etcd.DevCommand = []string{ThisProgram(), DevEtcdName, dir, "--dev-linger", a.DevLinger.String()}
	return nil
}
