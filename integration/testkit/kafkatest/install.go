package kafkatest

import (
	"bytes"
	_ "embed"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"

	"github.com/gofrs/flock"

	"github.com/tenure-go/tenure/integration/testkit"
)

//go:embed pom.xml
var pom []byte

// errNone means that the machine lacks the programs that install and run Kafka.
var errNone = errors.New("needs Java 25 or later and Maven 3.10 or later")

// install returns Kafka's class path. The libraries are kept in bin/kafka until pom.xml changes.
var install = sync.OnceValues(func() (string, error) {
	for _, program := range []string{"java", "mvn"} {
		if _, err := exec.LookPath(program); err != nil {
			return "", fmt.Errorf("%w: %w", errNone, err)
		}
	}

	root, err := testkit.Command("go", "list", "-m", "-f", "{{.Dir}}", "github.com/tenure-go/tenure").Output()
	if err != nil {
		return "", fmt.Errorf("find the repository: %w", err)
	}
	dir := filepath.Join(strings.TrimSpace(string(root)), "bin", "kafka")
	if err := os.MkdirAll(dir, 0o750); err != nil {
		return "", err
	}

	lock := flock.New(dir + ".lock") // Tests of another package may be installing it concurrently.
	if err := lock.Lock(); err != nil {
		return "", err
	}
	defer lock.Close() //nolint:errcheck // Nothing was written.

	libraries := filepath.Join(dir, "lib")
	return filepath.Join(libraries, "*"), download(libraries)
})

// download fills a directory with the libraries, unless it already has them.
func download(libraries string) error {
	// This copy is written last, so an interrupted download starts over.
	installed := filepath.Join(libraries, "pom.xml")
	if got, err := os.ReadFile(installed); err == nil && bytes.Equal(got, pom) {
		return nil
	}

	project := filepath.Join(filepath.Dir(libraries), "pom.xml")
	if err := errors.Join(os.RemoveAll(libraries), os.WriteFile(project, pom, 0o600)); err != nil {
		return err
	}

	maven := testkit.Command("mvn", "--batch-mode", "--quiet", "--file", project,
		"validate", "dependency:copy-dependencies", "-DoutputDirectory="+libraries)
	if out, err := maven.CombinedOutput(); err != nil {
		return fmt.Errorf("download Kafka with Maven: %w\n%s", err, out)
	}

	return os.WriteFile(installed, pom, 0o600)
}
