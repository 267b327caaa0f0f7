package hubsim

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"

	"github.com/tenure-go/tenure/integration/internal/node"
)

// ErrNoNode means that Node is not installed or cannot run the server.
var ErrNoNode = node.ErrNone

// install installs the server's packages if necessary, and returns the server's directory.
func install() (string, error) {
	dir, err := serverDir()
	if err != nil {
		return "", err
	}
	return dir, node.Install(dir)
}

// serverDir locates integration/hubsim relative to this source file. With -trimpath, it searches upward from the
// working directory, which go test sets to the package's directory.
func serverDir() (string, error) {
	_, file, _, _ := runtime.Caller(0)
	dir := filepath.Join(filepath.Dir(file), "..", "..", "hubsim")
	if _, err := os.Stat(dir); err == nil {
		return dir, nil
	}
	at, err := os.Getwd()
	if err != nil {
		return "", fmt.Errorf("find integration/hubsim: %w", err)
	}
	for ; ; at = filepath.Dir(at) {
		dir := filepath.Join(at, "integration", "hubsim")
		if _, err := os.Stat(filepath.Join(dir, "server.js")); err == nil {
			return dir, nil
		}
		if at == filepath.Dir(at) {
			return "", errors.New("integration/hubsim is not above the working directory")
		}
	}
}
