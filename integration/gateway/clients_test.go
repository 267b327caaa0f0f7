//go:build integration

package gateway

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/gateway/internal/venv"
	"github.com/tenure-go/tenure/integration/internal/build"
	"github.com/tenure-go/tenure/integration/internal/node"
	"github.com/tenure-go/tenure/integration/internal/tenurebin"
	"github.com/tenure-go/tenure/integration/testkit"
)

func TestMain(m *testing.M) { tenurebin.Main(m) }

// client is a consumer program in testdata.
type client struct {
	name    string
	install func() ([]string, error) // returns the command line without args
	args    []string
}

var (
	java          = client{"java", installJava, []string{"Consumer", "event"}}
	javaBatches   = client{"java-batches", installJava, []string{"Consumer", "batch"}}
	golang        = client{"go", installGo, nil}
	python        = client{"python", installPython, []string{"testdata/python/consumer.py", "sync"}}
	pythonAsyncio = client{"python-asyncio", installPython, []string{"testdata/python/consumer.py", "asyncio"}}
	javascript    = client{"javascript", installJavaScript, []string{"testdata/javascript/consumer.js"}}
)

// These return the variations of the consumers, which are in each language's file of usages.

func goUsage(name string) client { return client{"go", installGo, []string{name}} }

func javaUsage(name string) client { return client{"java", installJava, []string{"Usages", name}} }

func pythonUsage(name string) client {
	return client{"python", installPython, []string{"testdata/python/usages.py", name}}
}

func javascriptUsage(name string) client {
	return client{"javascript", installJavaScript, []string{"testdata/javascript/usages.js", name}}
}

// named returns the client with another name for its subtests.
func (c client) named(name string) client {
	c.name = name
	return c
}

// command installs the client if necessary, and returns its command line.
func (c client) command(t *testing.T) []string {
	t.Helper()
	program, err := c.install()
	require.NoError(t, err, "install the client %s", c.name)
	return slices.Concat(program, c.args)
}

var installGo = sync.OnceValues(func() ([]string, error) {
	program, err := build.Program("blob-consumer", ".", "./integration/gateway/testdata/go")
	return []string{program}, err
})

var installPython = sync.OnceValues(func() ([]string, error) {
	interpreter, err := venv.Install("blob-consumer", "testdata/python/requirements.txt")
	return []string{interpreter, "-B"}, err // Without the flag, an import writes to testdata.
})

var installJavaScript = sync.OnceValues(func() ([]string, error) {
	program, err := node.Find()
	if err != nil {
		return nil, err
	}
	return []string{program}, node.Install("testdata/javascript")
})

var installJava = sync.OnceValues(func() ([]string, error) {
	return buildJava("testdata/java", "Consumer.java", "Usages.java")
})

// buildJava compiles the sources in a directory with a pom.xml, and returns the command line without the main class.
// The directory is on the class path, because Spring looks for its properties files there.
func buildJava(project string, sources ...string) ([]string, error) {
	dir, err := build.InBin(filepath.Base(project)+"-consumer", func(_, dir string) error {
		libraries := filepath.Join(dir, "lib")
		err := unlessUnchanged(filepath.Join(project, "pom.xml"), dir, func(pom string) error {
			if err := os.RemoveAll(dir); err != nil {
				return err
			}
			return run("mvn", "--batch-mode", "--quiet", "--file", pom, "validate", "dependency:copy-dependencies",
				"-DoutputDirectory="+libraries)
		})
		if err != nil {
			return err
		}

		args := []string{
			"--release", "25", "-proc:none", "-cp", filepath.Join(libraries, "*"), "-d", filepath.Join(dir, "classes"),
		}
		for _, source := range sources {
			args = append(args, filepath.Join(project, source))
		}

		compile := func(string) error { return run("javac", args...) }
		for _, source := range sources {
			if err := unlessUnchanged(filepath.Join(project, source), dir, compile); err != nil {
				return err
			}
		}

		return nil
	})

	classPath := strings.Join([]string{filepath.Join(dir, "classes"), project, filepath.Join(dir, "lib", "*")},
		string(os.PathListSeparator))

	// The flags minimize the CPU time of a short run.
	return []string{"java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx256m", "-cp", classPath}, err
}

// unlessUnchanged builds from a file unless dir has a copy of it, which it writes after a successful build.
func unlessUnchanged(file, dir string, buildFrom func(file string) error) error {
	want, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	built := filepath.Join(dir, filepath.Base(file))
	if got, err := os.ReadFile(built); err == nil && bytes.Equal(got, want) {
		return nil
	}
	if err := buildFrom(file); err != nil {
		return err
	}
	return os.WriteFile(built, want, 0o600)
}

func run(name string, args ...string) error {
	if out, err := testkit.Command(name, args...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w\n%s", name, err, out)
	}
	return nil
}
