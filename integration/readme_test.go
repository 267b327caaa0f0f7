//go:build integration

package integration_test

import (
	"bytes"
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/gofrs/flock"
	"github.com/stretchr/testify/require"
)

// shellExample matches an example for the shell on a page.
var shellExample = regexp.MustCompile("(?ms)^```sh\n(.*?)^```$")

// The README's commands with --dev do what it says, as pasted.
func TestReadmeCommands(t *testing.T) {
	skipIfShort(t)
	t.Parallel()
	page, err := os.ReadFile("../README.md")
	require.NoError(t, err)
	want := map[string][]string{ // by group
		"demo/count":       {"0 | I am at 2", "3 | I am at 2"},
		"invoices/2026-05": {"invoices of eu", "invoices of us", "invoices of asia"},
		"orders/printers":  {`"body":"first of 1"`, `"body":"first of 4"`},
	}
	group := regexp.MustCompile(`--dev .*--group (\S+)`)
	for _, block := range shellExample.FindAllStringSubmatch(string(page), -1) {
		named := group.FindStringSubmatch(block[1])
		if named == nil {
			continue
		}
		texts := want[named[1]]
		require.NotEmpty(t, texts, "no test says what this prints: %s", block[1])
		delete(want, named[1])
		t.Run(named[1], func(t *testing.T) {
			t.Parallel()
			runShell(t, block[1], texts)
		})
	}
	require.Empty(t, want, "README no longer has these examples")
}

// runShell runs a script until it has printed some texts, and then presses Ctrl-C.
func runShell(t *testing.T, script string, texts []string) {
	t.Helper()
	folder, dev := t.TempDir(), t.TempDir()
	t.Cleanup(func() { // The folder is deleted when its etcd has ended.
		_, err := flock.New(filepath.Join(dev, "server")).TryLockContext(context.Background(), 20*time.Millisecond)
		require.NoError(t, err)
	})
	require.NoError(t, os.Symlink(tenureBinary(t), filepath.Join(folder, "tenure")))
	shell := exec.Command("sh", "-c", script)
	shell.Dir, shell.SysProcAttr = folder, &syscall.SysProcAttr{Setpgid: true}
	shell.Env = append(os.Environ(), "PATH="+folder+":"+os.Getenv("PATH"), "TENURE_DEV_DIR="+dev)
	var printed lockedBuffer
	shell.Stdout, shell.Stderr = &printed, &printed
	require.NoError(t, shell.Start())
	t.Cleanup(func() { _ = syscall.Kill(-shell.Process.Pid, syscall.SIGKILL) }) // It has usually ended.
	require.Eventually(t, func() bool {
		for _, text := range texts {
			if !strings.Contains(printed.String(), text) {
				return false
			}
		}
		return true
	}, awaitTimeout, 20*time.Millisecond, "%s", &printed)
	_ = syscall.Kill(-shell.Process.Pid, syscall.SIGINT)
	_ = shell.Wait() // The shell may have been interrupted itself.
}

// lockedBuffer can be read while a process writes to it.
type lockedBuffer struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (b *lockedBuffer) Write(text []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(text)
}

func (b *lockedBuffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.String()
}
