package baseline

import (
	"encoding/json"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/build"
)

// programs has a func() (string, error) for each name, which builds the program once.
var programs sync.Map

// Program returns the path of a program that consists of files of this tree, and the baseline's packages. The first
// call with a name builds it.
//
// added maps folders of the baseline, which need not exist, to folders whose Go files are added to them. The main
// package must be added as "added/cmd/NAME". The baseline's source is not modified.
func Program(tb testing.TB, name string, added map[string]string) string {
	tb.Helper()

	source := Source(tb)
	inBin := filepath.Join("baseline", Commit(tb), name)

	stored, _ := programs.LoadOrStore(name, sync.OnceValues(func() (string, error) {
		return build.InBin(inBin, func(_, binary string) error {
			overlay := binary + ".overlay.json"
			if err := writeOverlay(overlay, source, added); err != nil {
				return err
			}

			return execute("go", "build", "-C", source, "-buildvcs=false", "-overlay", overlay, "-o", binary,
				"./added/cmd/"+name)
		})
	}))

	binary, err := stored.(func() (string, error))() //nolint:forcetypeassert // The map has nothing else.
	require.NoError(tb, err)

	return binary
}

// writeOverlay writes the file for the go command's -overlay flag.
func writeOverlay(path, source string, added map[string]string) error {
	replace := make(map[string]string)
	for to, from := range added {
		from, err := filepath.Abs(from)
		if err != nil {
			return err
		}

		files, err := os.ReadDir(from)
		if err != nil {
			return err
		}

		for _, file := range files {
			if filepath.Ext(file.Name()) == ".go" {
				replace[filepath.Join(source, to, file.Name())] = filepath.Join(from, file.Name())
			}
		}
	}

	encoded, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		return err
	}

	return os.WriteFile(path, encoded, 0o600)
}
