package cli

import (
	"errors"
	"strings"
	"testing"

	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
)

func TestReport_CompletesEachCommandOnce(t *testing.T) {
	t.Parallel()

	var printed strings.Builder
	a := new(App)
	a.Stderr = &printed

	flags := pflag.NewFlagSet("tenure", pflag.ContinueOnError)
	a.DefineGlobalFlags(flags)
	require.NoError(t, flags.Parse([]string{"--prefix", "/staging"}))

	// The error of a library has a command in its text. The ID in the second command only looks like one.
	a.Report(&problem.Error{
		What: "the run has failed",
		Err:  errors.New("it is beyond the end. Run: tenure checkpoint reset o/b 1 --to POSITION"),
		Do:   advice.Run("Then:", "tenure partition retry", "o/b", "x: tenure event skip a. b"),
	})

	require.Contains(t, printed.String(), "--to POSITION --prefix /staging\n")
	require.Contains(t, printed.String(), "retry o/b 'x: tenure event skip a. b' --prefix /staging\n")
}
