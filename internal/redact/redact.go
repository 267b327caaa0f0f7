// Package redact hides secrets in text that Tenure stores, logs or displays, mostly errors and the output of failing
// programs.
package redact

import (
	"encoding/json"
	"net/url"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"unicode/utf8"

	"github.com/tenure-go/tenure/internal/textfile"
)

// mask replaces a secret.
const mask = "***"

// forms matches secrets that are recognizable by their context. The secret is the last capture group that matched. It
// never includes a double quotation mark, or ends with the backslash that escapes one, so JSON stays valid.
var forms = regexp.MustCompile(`(?i)` + inSetting + `|` + inURL + `|` + inPEM)

const (
	// keyKinds matches the names of keys that are always secret, unlike a sort key or a partition key.
	keyKinds = `(?:access|account|api|secret|private)[_-]?key`

	// queryKeys matches further secret keys in a URL's query, such as Google's "key" or Azure's "subscription-key". If
	// it matched Postgres's "sslkey", which is a path, the words of that path would be hidden in all errors.
	queryKeys = `[?&](?:(?:subscription|app|auth|license)[_-]?)?key`

	// inSetting matches NAME=VALUE in a connection string or a query.
	inSetting = `(?:` + keyKinds + `|` + queryKeys + `|signature|\bsig|password|passwd|passphrase|pwd|secret|token) *= *` +
		`(?:\\?"([^"\\]+)|\\?'([^"'\\]+)|([^\s;&"'\\]+))`

	// inURL matches the password in a URL, up to the last "@". Errors mostly quote a URL because a "/" or an "@" in it is
	// not encoded, so those may occur. But digits before a slash are a port, as in http://api:80/users/ann@shop.
	inURL = `://[^/\s:"\\\[]*:((?:/|\d*[^\d/\s"\\])[^\s"\\]*|\d+)@`

	// inPEM ends at the footer, or without one at the first dash. The two headers of an encrypted key have dashes too.
	// They count only with a footer, or the match could end within a later secret, and leave the rest of that visible.
	inPEM = `-----BEGIN [A-Z ]*PRIVATE KEY-----` +
		`(?:((?:Proc-Type|DEK-Info: \w+(?:-\w+)*|` + ofKey + `)+)-----END|((?:` + ofKey + `)+))`
	ofKey = `\\[^-"]|[^-"\\]`
)

// Text hides the secrets of connection strings, URLs, private keys, HTTP headers and printed objects.
func Text(text string) string { return hide(text, find(text)) }

// hide masks parts of a text, which are given by their start and end offsets. Parts that overlap get one mask.
func hide(text string, parts [][2]int) string {
	slices.SortFunc(parts, func(a, b [2]int) int { return a[0] - b[0] })

	var b strings.Builder
	done := 0 // how much of text has been copied to b
	for len(parts) > 0 {
		start, end := parts[0][0], parts[0][1]
		for len(parts) > 0 && parts[0][0] <= end {
			end = max(end, parts[0][1])
			parts = parts[1:]
		}

		b.WriteString(text[done:start] + maskFor(text[start:end]))
		done = end
	}

	return b.String() + text[done:]
}

// maskFor returns the replacement of a secret. It keeps an unpaired apostrophe, which may be a quote in an advised
// command. Without it, a shell would execute the names that follow.
func maskFor(secret string) string {
	return mask + strings.Repeat("'", strings.Count(secret, "'")%2)
}

// searched is how much of its input [Short] searches. A program's output can run to megabytes, and the search is slow.
const searched = 16 << 10

// own hides the secrets in the variables that this process was started with. It never reads the files that they name,
// because a member must not block on a file system while it reports a failure.
var own = newEnvironment(os.Environ()) //nolint:gochecknoglobals // It never changes.

// Known hides recognizable secrets, and those in this process's variables.
func Known(text string) string {
	// own never changes, so it needs no lock. With one, a long text would delay all other callers.
	return own.hideAll(text)
}

// Short truncates text to about most bytes for a record. The result is valid UTF-8. Recognizable secrets are hidden,
// and so are those in this process's variables.
func Short(text string, most int) string {
	text = strings.ToValidUTF8(Known(text[:min(len(text), searched)]), string(utf8.RuneError))
	if len(text) <= most {
		return text
	}

	for !utf8.RuneStart(text[most]) {
		most--
	}

	return text[:most] + "…"
}

// find returns the start and end offsets of the secrets in text.
func find(text string) [][2]int {
	return slices.Concat(findForms(text), findFields(text), findBearers(text))
}

// findForms returns the start and end offsets of the secrets that match forms.
func findForms(text string) (all [][2]int) {
	// The search is slow, and each form contains "=", "@" or dashes.
	if !strings.ContainsAny(text, "=@") && !strings.Contains(text, "-----") {
		return nil
	}

	isJSON := sync.OnceValue(func() bool { return json.Valid([]byte(text)) })

	for _, match := range forms.FindAllStringSubmatchIndex(text, -1) {
		for i := 2; i < len(match); i += 2 {
			start, end := match[i], match[i+1]
			if start < 0 {
				continue
			}

			// In {"hint":"set password=","id":7}, the quote does not begin a value, but ends one.
			followsQuote := strings.HasSuffix(text[:start], `"`) && !strings.HasSuffix(text[:start], `\"`)
			if !followsQuote || !isJSON() {
				all = append(all, [2]int{start, end})
			}
		}
	}

	return all
}

const (
	// pieceSize is the minimum length of a secret's substring that is hidden. Matching substrings also catches secrets
	// that are truncated or wrapped.
	pieceSize = 8

	// minSecretSize is the length of the shortest secret that is hidden. Shorter ones would match common words.
	minSecretSize = 6

	// minKeySize replaces minSecretSize for variables such as SORT_KEY, whose values are often not secret.
	minKeySize = 16

	// maxFileSize is the size of the largest file that is read. Secrets are small.
	maxFileSize = 64 << 10
)

// These match the names of variables that hold secrets or paths of secret files. Connection strings and URLs are
// excluded, because only parts of them are secret, and forms finds those.
var (
	secretNames = regexp.MustCompile(
		`(?i)(password|passwd|passphrase|_pass|_pwd|secret|token|credentials?|_sas|` + keyKinds + `)(_file|_path)?$`)
	keyNames  = regexp.MustCompile(`(?i)key(_file|_path)?$`)
	fileNames = regexp.MustCompile(`(?i)_(file|path)$`)
)

// Environment hides the secrets in the environment of a program, and those in files that the environment names. It is
// safe for concurrent use.
type Environment struct {
	mu     sync.Mutex
	named  []*variable     // variables whose values may be file paths
	pieces map[string]bool // substrings of secrets
}

type variable struct {
	value           string
	isSecret, isKey bool   // according to its name
	searched        string // the value or file content that was searched last
}

// NewEnvironment returns an Environment for variables of the form NAME=VALUE.
func NewEnvironment(variables []string) *Environment {
	e := newEnvironment(variables)
	e.Reread()

	return e
}

// newEnvironment returns an Environment that has not read any file yet.
func newEnvironment(variables []string) *Environment {
	e := &Environment{pieces: make(map[string]bool)}
	for _, text := range variables {
		name, value, _ := strings.Cut(text, "=")
		v := &variable{value: value, isSecret: secretNames.MatchString(name), isKey: keyNames.MatchString(name)}

		mayNameFile := v.isSecret || v.isKey || fileNames.MatchString(name)
		if mayNameFile {
			e.named = append(e.named, v)
		}

		// The path of a secret's file is not secret.
		if !mayNameFile || !isSmallFile(value) {
			e.search(v, value)
		}
	}

	return e
}

// Reread reloads the files, because secrets are rotated. Earlier secrets stay hidden.
func (e *Environment) Reread() {
	e.mu.Lock()
	defer e.mu.Unlock()

	for _, v := range e.named {
		// "tenure run" calls Reread for each worker, and the search dominates its cost.
		if text, isFile := readFile(v.value); isFile && text != v.searched {
			e.search(v, text)
		}
	}
}

// search finds the secrets in the value of a variable, or in its file.
func (e *Environment) search(v *variable, text string) {
	v.searched = text

	// Some connection strings begin with the user, without a scheme, as in "ann:secret@tcp(db)/orders".
	asURL := text
	if !strings.Contains(text, "://") {
		asURL = "://" + text
	}

	for _, secret := range find(asURL) {
		e.add(asURL[secret[0]:secret[1]])
	}

	// A random password may look like a connection string, so the whole text counts even if a part was recognized.
	if v.isSecret || (v.isKey && len(text) >= minKeySize) {
		e.add(text)
	}
}

func isSmallFile(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.Mode().IsRegular() && info.Size() <= maxFileSize
}

// readFile returns the content of a small regular file.
func readFile(path string) (text string, ok bool) {
	if !isSmallFile(path) {
		return "", false
	}

	text, err := textfile.Read(path, textfile.MaxSecret)
	return text, err == nil
}

// add adds the pieces of a secret and of its URL-encoded and decoded forms.
func (e *Environment) add(secret string) {
	secret = strings.TrimSpace(secret)
	decoded, _ := compact(secret, true)

	for _, text := range []string{secret, decoded, url.QueryEscape(secret), url.PathEscape(secret)} {
		letters, _ := compact(text, false)
		size := min(len(letters), pieceSize)
		if size < minSecretSize {
			continue
		}

		for i := range len(letters) - size + 1 {
			// The dashes between the blocks of a PEM file also occur in harmless text.
			if piece := letters[i : i+size]; strings.Trim(piece, "-") != "" {
				e.pieces[piece] = true
			}
		}
	}
}

// compact strips white space and backslashes from text and can decode percent-encoding, because programs wrap long
// lines, and each escapes other characters. It also returns the start and end offsets in text of each remaining byte.
func compact(text string, decode bool) (letters string, at [][2]int) {
	kept := make([]byte, 0, len(text))
	for i := 0; i < len(text); i++ {
		start, letter := i, text[i]
		if decode && letter == '%' && i+3 <= len(text) {
			if decoded, err := url.PathUnescape(text[i : i+3]); err == nil {
				letter = decoded[0]
				i += 2
			}
		}

		if !strings.ContainsRune(" \t\r\n\\", rune(letter)) {
			kept = append(kept, letter)
			at = append(at, [2]int{start, i + 1})
		}
	}

	return string(kept), at
}

// Hide hides the environment's secrets, including those in its files as of the last [Environment.Reread], and
// everything that [Text] hides.
func (e *Environment) Hide(text string) string {
	e.mu.Lock()
	defer e.mu.Unlock()

	return e.hideAll(text)
}

// hideAll is [Environment.Hide] without the lock.
func (e *Environment) hideAll(text string) string {
	// The patterns are applied to the original text. A known secret may contain "password=", and if we masked that first,
	// they would miss an unknown one after it.
	secrets := append(find(text), e.findKnown(compact(text, false))...)

	// A percent sign may or may not begin an escape.
	if strings.Contains(text, "%") {
		secrets = append(secrets, e.findKnown(compact(text, true))...)
	}

	return hide(text, secrets)
}

// findKnown returns the start and end offsets of the environment's secrets, given the results of [compact].
func (e *Environment) findKnown(letters string, at [][2]int) (secrets [][2]int) {
	for i := 0; i < len(letters); i++ {
		end := i + e.match(letters[i:])
		if end == i {
			continue
		}

		// The pieces of a secret overlap. Extend the match while another one starts in it or directly after it, so that
		// one mask replaces the whole secret.
		for next := i + 1; next <= end; next++ {
			end = max(end, next+e.match(letters[next:]))
		}

		secrets = append(secrets, [2]int{at[i][0], at[end-1][1]})
		i = end - 1
	}

	return secrets
}

// match returns the length of the secret piece at the start of text, or 0.
func (e *Environment) match(text string) int {
	for size := pieceSize; size >= minSecretSize; size-- {
		if len(text) >= size && e.pieces[text[:size]] {
			return size
		}
	}

	return 0
}
