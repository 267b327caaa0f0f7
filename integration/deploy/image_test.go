package deploy

import (
	"debug/elf"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/moby/buildkit/frontend/dockerfile/instructions"
	"github.com/moby/buildkit/frontend/dockerfile/parser"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit"
)

// builtImage is what a Dockerfile builds.
type builtImage struct {
	entrypoint string
	binaries   map[string]string // the built files, by their paths in the image
}

// buildImage requires that a Dockerfile is valid, and that its build command creates static binaries. args are the
// build's arguments, as NAME=VALUE.
func buildImage(t *testing.T, dockerfile string, args ...string) builtImage {
	t.Helper()
	file, err := os.Open("../../" + dockerfile)
	require.NoError(t, err)
	defer file.Close() //nolint:errcheck // Nothing was written.
	parsed, err := parser.Parse(file)
	require.NoError(t, err)
	require.Empty(t, parsed.Warnings)
	stages, _, err := instructions.Parse(parsed.AST, nil)
	require.NoError(t, err)
	final := stages[len(stages)-1]

	var build string
	for _, command := range stages[0].Commands {
		if run, ok := command.(*instructions.RunCommand); ok {
			build = strings.Join(run.CmdLine, " ")
		}
	}

	// A folder stands in for the root of the build stage.
	root := t.TempDir()
	command := testkit.Command("sh", "-c", strings.ReplaceAll(build, "-o /", "-o "+root+"/"))
	command.Dir, command.Env = "../..", append(os.Environ(), args...)
	out, err := command.CombinedOutput()
	require.NoError(t, err, "%s: %s", build, out)

	built := builtImage{binaries: make(map[string]string)}
	var user string
	for _, command := range final.Commands {
		switch command := command.(type) {
		case *instructions.UserCommand:
			user = command.User
		case *instructions.CopyCommand:
			require.Len(t, command.SourcePaths, 1)
			if command.SourcePaths[0] == "/licenses" {
				continue // integration/release tests them.
			}

			built.binaries[command.DestPath] = filepath.Join(root, command.SourcePaths[0])
			requireStatic(t, built.binaries[command.DestPath])
		case *instructions.EntrypointCommand:
			require.Len(t, command.CmdLine, 1)
			built.entrypoint = command.CmdLine[0]
		}
	}

	require.Equal(t, "65532:65532", user)
	require.Contains(t, built.binaries, built.entrypoint)

	return built
}

func requireStatic(t *testing.T, binary string) {
	t.Helper()
	program, err := elf.Open(binary)
	require.NoError(t, err)
	defer program.Close() //nolint:errcheck // Nothing was written.

	for _, segment := range program.Progs {
		require.NotEqual(t, elf.PT_INTERP, segment.Type, "%s is static", binary)
	}
}

// The image contains the command at the path that the manifests and the chart expect.
func TestImage_ContainsCommand(t *testing.T) {
	built := buildImage(t, "deploy/Dockerfile")
	all, _, _ := workloads(t)
	for _, w := range all {
		if c := w.template.Spec.Containers[0]; c.Name != "etcd" && c.Command != nil {
			require.Equal(t, built.entrypoint, c.Command[0], "%s: the command's path in each image", w)
		}
	}
	require.NoError(t, testkit.Command(built.binaries[built.entrypoint], "version").Run())
}

// The chart, the manifests and the instructions name the same image.
func TestImage_NameIsConsistent(t *testing.T) {
	all, _, _ := workloads(t)
	at := slices.IndexFunc(all, func(w workload) bool { return w.Metadata.Name == "shop-monitor" })
	image := all[at].template.Spec.Containers[0].Image
	for _, w := range all {
		if c := w.template.Spec.Containers[0]; w.Metadata.Name == "tenure-monitor" || w.Metadata.Name == "tenure-fleet" {
			require.Equal(t, image, c.Image, w)
		}
	}
	for _, file := range []string{"Dockerfile", "README.md"} {
		text, err := os.ReadFile("../../deploy/" + file)
		require.NoError(t, err)
		require.Contains(t, string(text), "-t "+image+" .")
		for _, other := range regexp.MustCompile(`registry\.example\.com/tenure:[\w.]+`).FindAllString(string(text), -1) {
			require.Equal(t, image, other, file)
		}
	}
}
