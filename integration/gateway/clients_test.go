//go:build sdks

package gateway

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/build"
	"github.com/tenure-go/tenure/integration/internal/node"
	"github.com/tenure-go/tenure/integration/internal/venv"
	"github.com/tenure-go/tenure/internal/testkit/etcdtest"
)

func TestMain(m *testing.M) { etcdtest.Main(m) }

// client is a consumer program in testdata.
type client struct {
	name    string
	install func() ([]string, error) // returns the command line without args
	args    []string
}

var (
	java          = client{"java", installJava, []string{"event"}}
	javaBatches   = client{"java-batches", installJava, []string{"batch"}}
	golang        = client{"go", installGo, nil}
	python        = client{"python", installPython, []string{"sync"}}
	pythonAsyncio = client{"python-asyncio", installPython, []string{"asyncio"}}
	javascript    = client{"javascript", installJavaScript, nil}
)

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
	return []string{interpreter, "testdata/python/consumer.py"}, err
})

var installJavaScript = sync.OnceValues(func() ([]string, error) {
	program, err := node.Find()
	if err != nil {
		return nil, err
	}
	return []string{program, "testdata/javascript/consumer.js"}, node.Install("testdata/javascript")
})

var installJava = sync.OnceValues(func() ([]string, error) {
	dir, err := build.InBin("java-consumer", func(_, dir string) error {
		libraries := filepath.Join(dir, "lib")
		err := unlessUnchanged("testdata/java/pom.xml", dir, func(pom string) error {
			if err := os.RemoveAll(dir); err != nil {
				return err
			}
			return run("mvn", "--batch-mode", "--quiet", "--file", pom, "dependency:copy-dependencies",
				"-DoutputDirectory="+libraries)
		})
		if err != nil {
			return err
		}
		return unlessUnchanged("testdata/java/Consumer.java", dir, func(source string) error {
			return run("javac", "-cp", filepath.Join(libraries, "*"), "-d", filepath.Join(dir, "classes"), source)
		})
	})
	classPath := filepath.Join(dir, "classes") + string(os.PathListSeparator) + filepath.Join(dir, "lib", "*")
	// The flags minimize the CPU time of a short run.
	return []string{"java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmx256m", "-cp", classPath, "Consumer"}, err
})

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
	if out, err := exec.Command(name, args...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w\n%s", name, err, out)
	}
	return nil
}
