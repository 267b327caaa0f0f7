// Package redact hides secrets in texts that Tenure stores, logs or shows to others. These are mostly errors, and what
// failing programs have written.
package redact

import (
	"net/url"
	"os"
	"regexp"
	"strings"
	"sync"
	"unicode/utf8"
)

// mark replaces a secret.
const mark = "***"

// forms matches secrets that are recognizable without knowing them: in connection strings, URLs and PEM files. The
// secret is the part that the last group with a match has. No secret includes a quotation mark or a backslash, so that
// JSON stays valid.
var forms = regexp.MustCompile(`(?i)` +
	`(?:(?:access|account|api|secret|private)_?key|signature|\bsig|password|passwd|pwd|secret|token)=` +
	`(?:\\?"([^"\\]+)|\\?'([^'\\]+)|([^\s;&"'\\]+))` +
	`|://[^/\s:@]*:([^/\s"\\]+)@` +
	`|-----BEGIN [A-Z ]*PRIVATE KEY-----([^-"]+)`)

// Text hides the secrets of connection strings, URLs and private keys.
func Text(text string) string {
	var b strings.Builder
	done := 0
	for _, secret := range find(text) {
		b.WriteString(text[done:secret[0]] + mark)
		done = secret[1]
	}
	return b.String() + text[done:]
}

// searched is how much of a text [Short] looks at. The search takes long in the output of a program, which can have
// megabytes.
const searched = 16 << 10

// Short returns the beginning of a text for a record: without recognizable secrets, valid UTF-8, and not much longer
// than most bytes.
func Short(text string, most int) string {
	text = strings.ToValidUTF8(Text(text[:min(len(text), searched)]), string(utf8.RuneError))
	if len(text) <= most {
		return text
	}
	for !utf8.RuneStart(text[most]) {
		most--
	}
	return text[:most] + "…"
}

// find returns where the secrets in a text begin and end.
func find(text string) (all [][2]int) {
	if !strings.ContainsAny(text, "=@") && !strings.Contains(text, "-----") {
		return nil // Each form has one of these, and the search is slow.
	}
	for _, match := range forms.FindAllStringSubmatchIndex(text, -1) {
		for i := 2; i < len(match); i += 2 {
			if match[i] >= 0 {
				all = append(all, [2]int{match[i], match[i+1]})
			}
		}
	}
	return all
}

const (
	// pieceSize is the length from which a part of a secret is hidden. So it does not matter whether a text has the whole
	// secret, its beginning, or only the rest that fits on a line.
	pieceSize = 8

	// leastSize is the length of the shortest secrets that are hidden. Shorter ones would hide common words.
	leastSize = 6

	// leastKeySize is the same for variables such as SORT_KEY, whose values are often no secrets.
	leastKeySize = 16

	// maxFileSize is the size of the largest files that are read. Secrets are small.
	maxFileSize = 64 << 10
)

// Variables whose values are secrets, or paths of files with secrets. Connection strings and URLs are not among them,
// because only parts of them are secret, which forms finds.
var (
	secretNames = regexp.MustCompile(
		`(?i)(password|passwd|passphrase|_pass|_pwd|secret|token|credentials?|_sas)(_file|_path)?$`)
	keyNames  = regexp.MustCompile(`(?i)key(_file|_path)?$`)
	fileNames = regexp.MustCompile(`(?i)_(file|path)$`)
)

// Environment hides the secrets in the environment of a program, and those in files that the environment names. It is
// safe for concurrent use.
type Environment struct {
	mu     sync.Mutex
	named  []*variable     // those whose values may be paths of files
	pieces map[string]bool // parts of secrets
}

type variable struct {
	value           string
	isSecret, isKey bool   // according to its name
	searched        string // the value, or the content of its file, in which search has found the secrets
}

// NewEnvironment returns an Environment for variables of the form NAME=VALUE.
func NewEnvironment(variables []string) *Environment {
	e := &Environment{pieces: make(map[string]bool)}
	for _, text := range variables {
		name, value, _ := strings.Cut(text, "=")
		v := &variable{value: value, isSecret: secretNames.MatchString(name), isKey: keyNames.MatchString(name)}
		if v.isSecret || v.isKey || fileNames.MatchString(name) {
			e.named = append(e.named, v)
		} else {
			e.search(v, value)
		}
	}
	e.Reread()
	return e
}

// Reread reads the files again, because secrets change. Earlier secrets stay hidden.
func (e *Environment) Reread() {
	e.mu.Lock()
	defer e.mu.Unlock()
	for _, v := range e.named {
		text, isFile := readFile(v.value)
		if !isFile && (v.isSecret || v.isKey) {
			text = v.value
		}
		if text != v.searched { // "tenure run" calls Reread for each worker, and the search takes longer than the rest.
			e.search(v, text)
		}
	}
}

// search finds the secrets in the value of a variable, or in its file.
func (e *Environment) search(v *variable, text string) {
	v.searched = text
	text = "://" + text // Some connection strings begin with the user, without a scheme.
	found := find(text)
	for _, secret := range found {
		e.add(text[secret[0]:secret[1]])
	}
	if text = text[len("://"):]; len(found) == 0 && (v.isSecret || v.isKey && len(text) >= leastKeySize) {
		e.add(text)
	}
}

// readFile returns the content of a small regular file.
func readFile(path string) (text string, ok bool) {
	if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() || info.Size() > maxFileSize {
		return "", false
	}
	content, err := os.ReadFile(path) //nolint:gosec // The environment names the file.
	return string(content), err == nil
}

// add adds the pieces of a secret, also as it is written in URLs.
func (e *Environment) add(secret string) {
	secret = strings.TrimSpace(secret)
	all := []string{secret, url.QueryEscape(secret), url.PathEscape(secret)}
	if decoded, err := url.PathUnescape(secret); err == nil {
		all = append(all, decoded)
	}
	for _, text := range all {
		letters, _ := compact(text)
		size := min(len(letters), pieceSize)
		if size < leastSize {
			continue
		}
		for i := range len(letters) - size + 1 {
			piece := letters[i : i+size]
			if strings.Count(piece, piece[:1]) < size && !strings.Contains(piece, `"`) { // Lines of dashes are no secrets.
				e.pieces[piece] = true
			}
		}
	}
}

// compact returns a text without white space and backslashes, and where its bytes are in the text. Programs break long
// lines, and escape characters.
func compact(text string) (letters string, at []int) {
	kept := make([]byte, 0, len(text))
	for i := range len(text) {
		if !strings.ContainsRune(" \t\r\n\\", rune(text[i])) {
			kept, at = append(kept, text[i]), append(at, i)
		}
	}
	return string(kept), at
}

// Hide hides the secrets of the environment, in its files as of the last [Environment.Reread], and those that [Text]
// hides.
func (e *Environment) Hide(text string) string {
	e.mu.Lock()
	defer e.mu.Unlock()
	letters, at := compact(text)
	var b strings.Builder
	done := 0 // what b has of text
	for i := 0; i < len(letters); i++ {
		end := i + e.match(letters[i:])
		if end == i {
			continue
		}
		for next := i + 1; next <= end; next++ { // Pieces overlap.
			end = max(end, next+e.match(letters[next:]))
		}
		b.WriteString(text[done:at[i]] + mark)
		done, i = at[end-1]+1, end-1
	}
	return Text(b.String() + text[done:])
}

// match returns the length of the piece of a secret that a text begins with, or 0.
func (e *Environment) match(text string) int {
	for size := pieceSize; size >= leastSize; size-- {
		if len(text) >= size && e.pieces[text[:size]] {
			return size
		}
	}
	return 0
}
