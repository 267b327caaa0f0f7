package consumercmd

import (
	"os"
	"testing"
	"time"

	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"
)

func TestMemberFlags_VersionOverridesVariable(t *testing.T) {
	t.Setenv("TENURE_PROGRAM_VERSION", "1.4.2")

	var given memberFlags
	flags := pflag.NewFlagSet("", pflag.ContinueOnError)
	given.define(flags, os.LookupEnv, time.Second, "")
	require.NoError(t, flags.Parse([]string{"--program-version", "1.5"}))
	require.Equal(t, "1.5", given.ProgramVersion, "the flag overrides the variable")
}
