package rootcmd

import (
	"cmp"
	"fmt"
	"os"
	"runtime"
	"runtime/debug"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/cobra/doc"
	etcdversion "go.etcd.io/etcd/api/v3/version"

	"github.com/tenure-go/tenure/cmd/tenure/internal/cli"
	"github.com/tenure-go/tenure/internal/identity"
)

func versionCommand(a *cli.App) *cobra.Command {
	return &cobra.Command{
		Use:   "version",
		Short: "Print the versions of Tenure, its etcd and Go",
		RunE:  func(*cobra.Command, []string) error { return a.Print(versionText()) },
	}
}

func versionText() string {
	commit := ""
	if info, ok := debug.ReadBuildInfo(); ok {
		for _, setting := range info.Settings {
			if setting.Key == "vcs.revision" {
				commit = "commit " + setting.Value + "\n"
			}
		}
	}

	return fmt.Sprintf("tenure %s\n%setcd %s\n%s %s/%s\n",
		ownVersion(), commit, etcdversion.Version, runtime.Version(), runtime.GOOS, runtime.GOARCH)
}

func ownVersion() string { return cmp.Or(identity.Version(), "(unknown)") }

// manCommand writes the man pages for a release. It is hidden, since only packagers need it.
func manCommand(a *cli.App) *cobra.Command {
	command := &cobra.Command{
		Use: "man", Short: "Write a man page for each command into a directory", Hidden: true,
		RunE: func(command *cobra.Command, args []string) error {
			if err := os.MkdirAll(args[0], 0o755); err != nil { //nolint:gosec // Man pages are public.
				return fmt.Errorf("create the directory: %w", err)
			}

			root := command.Root()

			// Cobra writes no pages for help topics, so they go into tenure(1).
			sections := []string{root.Long}
			for _, topic := range helpTopics() {
				sections = append(sections, topic.Long)
			}

			root.Long = strings.Join(sections, "\n\n")

			// The tag contains a date, and builds must be reproducible.
			root.DisableAutoGenTag = true
			keepLayout(root)
			header := doc.GenManHeader{Section: "1", Source: "Tenure " + ownVersion(), Manual: "Tenure"}
			if err := doc.GenManTree(root, &header, args[0]); err != nil {
				return fmt.Errorf("write the man pages: %w", err)
			}

			return nil
		},
	}

	return a.Takes(command, cli.PathArgument("DIR"))
}

// keepLayout indents the help texts to preserve their line breaks in man pages. The pages are converted from Markdown,
// which would otherwise join the lines of tables and lists.
func keepLayout(command *cobra.Command) {
	if command.Long != "" {
		command.Long = "    " + strings.ReplaceAll(command.Long, "\n", "\n    ")
	}

	for _, child := range command.Commands() {
		keepLayout(child)
	}
}
