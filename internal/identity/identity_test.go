package identity

import (
	"runtime/debug"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestOwnerID_BeginsWithHost(t *testing.T) {
	t.Parallel()
	require.Regexp(t, `^node-7-[a-z2-7]{12}$`, ownerID("node-7"))
	first, second := ownerID("node-7"), ownerID("node-7")
	require.NotEqual(t, first, second)
	require.Regexp(t, `^[a-z2-7]{12}$`, ownerID(""))
	require.True(t, strings.HasPrefix(NewOwnerID(), Host()[:min(len(Host()), maxHost)]))
	long := ownerID(strings.Repeat("ü", 40) + "x")
	require.Less(t, len(long), 64)
	require.True(t, strings.HasPrefix(long, strings.Repeat("ü", maxHost/2)+"-"))
	require.Regexp(t, `^xü{23}-`, ownerID("x"+strings.Repeat("ü", 40)), "no character is cut in two")
}

func TestOwnerID_OnlyDefaultIdentifiesProcess(t *testing.T) {
	t.Parallel()
	require.True(t, strings.HasPrefix(DefaultOwnerID(), DefaultPrefix()))
	require.False(t, strings.HasPrefix(NewOwnerID(), DefaultPrefix()))
	require.Len(t, DefaultOwnerID(), len(NewOwnerID()))
}

func TestVersion_MatchesModule(t *testing.T) {
	t.Parallel()
	own := debug.Module{Path: module, Version: "v1.2.0"}
	other := debug.Module{Path: "example.com/worker", Version: "v7.0.0"}
	replaced := own
	replaced.Replace = &debug.Module{Path: "../tenure"}
	for _, test := range []struct {
		info *debug.BuildInfo
		want string
	}{
		{&debug.BuildInfo{Main: own}, "v1.2.0"},
		{&debug.BuildInfo{Main: other, Deps: []*debug.Module{&other, &own}}, "v1.2.0"},
		{&debug.BuildInfo{Main: other, Deps: []*debug.Module{&replaced}}, ""},
		{&debug.BuildInfo{Main: other}, ""},
	} {
		require.Equal(t, test.want, versionIn(test.info))
	}
}

func TestVersion_ComesFromSourceArchive(t *testing.T) {
	t.Parallel()

	require.Equal(t, "v1.2.0", orArchived("(devel)", "v1.2.0 fc765f8c"))
	require.Equal(t, "v1.2.0", orArchived("", "v1.2.0 fc765f8c"), "a replace directive names the archive")
	require.Equal(t, "fc765f8c", orArchived("(devel)", " fc765f8c"), "there is no tag")
	require.Equal(t, "fc765f8c", orArchived("(devel)", "%(describe:tags) fc765f8c"), "git is old")
	require.Equal(t, "v1.3.0", orArchived("v1.3.0", "v1.2.0 fc765f8c"))
	require.Equal(t, "(devel)", orArchived("(devel)", "$Format:%H$"), "it is no archive")
}
