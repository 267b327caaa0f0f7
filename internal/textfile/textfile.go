// Package textfile turns the files that people save into text. Windows programs often begin a file with a byte order
// mark, or write it in UTF-16, and such files reach Linux through Secrets.
package textfile

import (
	"fmt"
	"io"
	"io/fs"
	"os"
	"sync"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// The limits for [Read], in bytes. They are far above any real file, and catch a wrong path such as /dev/zero.
const (
	MaxSecret = 64 << 10 // a password, a key or a connection string
	MaxPEM    = 16 << 20 // certificates, or a private key
)

// Decode returns text without its byte order mark, and converts it from UTF-16 if the mark says so. Text without a mark
// is unchanged.
func Decode(r io.Reader) io.Reader { return transform.NewReader(r, unicode.BOMOverride(transform.Nop)) }

// pipe is a pipe that was read, such as that of --cacert <(vault read ...).
type pipe struct {
	info fs.FileInfo
	text string
}

// pipes has each [pipe] by its name. Callers read files again to follow rotated secrets, but a pipe would then be
// empty, or block forever.
var pipes sync.Map //nolint:gochecknoglobals // A pipe belongs to the process.

// Read returns the decoded text of a file, which must have at most limit bytes. A pipe keeps the text of its first
// read. The errors are [fs.PathError].
func Read(name string, limit int) (string, error) {
	info, err := os.Stat(name)
	if err != nil || info.Mode().Type() != fs.ModeNamedPipe {
		return read(name, limit)
	}

	stored, _ := pipes.Load(name)
	if earlier, is := stored.(pipe); is && os.SameFile(earlier.info, info) {
		return earlier.text, nil
	}

	text, err := read(name, limit)
	if err == nil {
		pipes.Store(name, pipe{info: info, text: text})
	}

	return text, err
}

//nolint:wrapcheck // The errors name the file.
func read(name string, limit int) (string, error) {
	file, err := os.Open(name) //nolint:gosec // The user names it.
	if err != nil {
		return "", err
	}
	defer file.Close() //nolint:errcheck // It is only read.

	text, err := io.ReadAll(io.LimitReader(Decode(file), int64(limit)+1))
	if err != nil {
		return "", err
	}

	if len(text) > limit {
		return "", &fs.PathError{Op: "read", Path: name, Err: fmt.Errorf("the file is larger than %d KiB", limit>>10)}
	}

	return string(text), nil
}
