package e2e

import (
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/cmd/tenure/internal/cli"
	"github.com/tenure-go/tenure/cmd/tenure/internal/cli/rootcmd"
)

func TestHelp_ShowsCommandsOnFirstScreen(t *testing.T) {
	t.Parallel()

	// The screen has 24 lines of 80 columns, and a longer line would take two.
	lines := strings.Split(command(t, nil, "--help").stdout, "\n")[:24]
	for _, line := range lines {
		require.LessOrEqual(t, len(line), 80, line)
	}

	// Only version, and cobra's help and completion, come later.
	for _, of := range rootcmd.New(&cli.App{Lookup: os.LookupEnv}).Commands() {
		if of.IsAvailableCommand() && of.Name() != "version" {
			require.Contains(t, strings.Join(lines, "\n"), "\n  "+of.Name()+" ")
		}
	}
}

func TestHelp_HasTopics(t *testing.T) {
	t.Parallel()
	overview := command(t, nil, "--help").stdout

	for topic, text := range map[string]string{"environment": "TENURE_OWNER_ID", "exit-status": "3  etcd cannot be"} {
		// The overview only names the topic.
		require.Contains(t, overview, "\n  "+topic+" ")
		require.NotContains(t, overview, text)

		r := command(t, nil, "help", topic)
		r.require(t, exitOK)
		require.Contains(t, r.stdout, text)
	}
}

func TestHelp_ShowsSwitchesWithoutValues(t *testing.T) {
	t.Parallel()

	requests := [][]string{{}, {"--help"}, {"help"}, {"group"}, {"help", "run"}}
	for _, of := range commandsOf(rootcmd.New(&cli.App{Lookup: os.LookupEnv})) {
		requests = append(requests, append(strings.Fields(of.CommandPath())[1:], "--help"))
	}

	for _, args := range requests {
		help := command(t, nil, args...).stdout
		require.Contains(t, help, "-h, --help  ", args)
		require.NotContains(t, help, "true|false", args)
		require.NotContains(t, help, "(default false)", args)
	}
}
