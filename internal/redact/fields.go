package redact

import (
	"regexp"
	"strings"
)

// This file finds secrets in HTTP headers and in printed objects:
//
//	> Authorization: Bearer abc        curl -v
//	{"client_secret":"abc"}            JSON, also within a string of other JSON
//	[(b'x-api-key', b'abc')]           Python
//	{ password: 'abc' }                Node
//	{Authorization=[Basic abc]}        Java
//	map[Cookie:[id=abc]] {Token:abc}   Go
//
// Almost every error and log line has a colon, and a regular expression would take 40 µs for each. So we look only at
// the name before each separator.

//nolint:gochecknoglobals // They never change.
var (
	// secretEndings are the endings of the names of secret fields, in lower case and without "-" and "_".
	secretEndings = []string{
		"authorization", "cookie", "credential", "credentials", "passphrase", "passwd", "password", "pwd", "secret",
		"signature", "token", "accesskey", "accountkey", "apikey", "appkey", "authkey", "functionskey", "licensekey",
		"privatekey", "saskey", "secretkey", "subscriptionkey",
	}

	// schemes are the words that precede a credential in a header, in lower case.
	schemes = []string{
		"apikey", "aws4-hmac-sha256", "basic", "bearer", "bot", "digest", "dpop", "negotiate", "ntlm", "oauth",
		"sharedaccesssignature", "sharedkey", "sharedkeylite", "splunk", "ssws", "token",
	}
)

// beforeValue matches from a field's separator to its value. Its groups are the bracket of a list, and a quote.
var beforeValue = regexp.MustCompile(`^(?:=>|[:=] *|,\s*) *(\[\]string\{|\[\s*)?(?:b?(\\*["']))?`)

const (
	// lineEnds end a value that has no quotes. Without the quotes and the backslash, JSON around it would become invalid.
	lineEnds = "\"'\\\r\n]}"
	wordEnds = lineEnds + " \t,;&)"

	// minRandomSize is the length of the shortest word in a sentence that is taken for a secret.
	minRandomSize = 8
)

// field is a secret's name in a text, and what follows it.
type field struct {
	name      string
	nameQuote string // the quote after the name, with its backslashes
	before    string // the text before the name

	separator string // all between the name and the value
	isList    bool
	quote     string // the quote before the value, with its backslashes
}

// findFields returns the start and end offsets of the values of secret fields.
func findFields(text string) (all [][2]int) {
	for i := 0; i < len(text); i++ {
		if text[i] != ':' && text[i] != '=' && text[i] != ',' {
			continue
		}

		f, ok := fieldAt(text, i)
		if !ok {
			continue
		}

		value := i + len(f.separator)
		start, end := f.secretIn(text[value:])
		if start < end {
			all = append(all, [2]int{value + start, value + end})
		}

		// If we searched the value again, "token:token:…" would take quadratic time.
		if end > 0 {
			i = value + end - 1
		}
	}

	return all
}

// fieldAt returns the field whose separator is at an offset, if its name is that of a secret.
func fieldAt(text string, separator int) (f field, ok bool) {
	quoteEnd := separator
	for quoteEnd > 0 && text[quoteEnd-1] == ' ' {
		quoteEnd--
	}

	end := quoteEnd
	if end > 0 && (text[end-1] == '"' || text[end-1] == '\'') {
		end = len(strings.TrimRight(text[:end-1], `\`))
	}

	start := end
	for start > 0 && (isLetter(text[start-1]) || text[start-1] == '-' || text[start-1] == '_') {
		start--
	}

	if !isSecretName(text[start:end]) {
		return field{}, false
	}

	match := beforeValue.FindStringSubmatch(text[separator:])

	return field{
		name:      text[start:end],
		nameQuote: text[end:quoteEnd],
		before:    text[:start],
		separator: match[0],
		isList:    match[1] != "",
		quote:     match[2],
	}, true
}

func isSecretName(name string) bool {
	// The end of a name is enough, and fits on the stack.
	const longest = 32

	letters := make([]byte, 0, longest)
	for i := max(0, len(name)-longest); i < len(name); i++ {
		if isLetter(name[i]) {
			letters = append(letters, name[i]|('a'-'A'))
		}
	}

	for _, ending := range secretEndings {
		if rest := len(letters) - len(ending); rest >= 0 && string(letters[rest:]) == ending {
			return true
		}
	}

	return false
}

// secretIn returns the offsets of the secret in text, which begins with the field's value. They are equal if there is
// none.
func (f field) secretIn(text string) (start, end int) {
	switch {
	case f.quote != "":
		return f.quotedSecretIn(text)
	case f.nameQuote != "" || f.separator[0] == ',':
		// A number, null or an object. A mask in its place would not be JSON.
		return 0, 0
	default:
		return f.bareSecretIn(text)
	}
}

func (f field) quotedSecretIn(text string) (start, end int) {
	// In {"error":"bad token:","id":7}, the quote does not begin a value, but ends one.
	if f.quote != f.nameQuote && followsString(text) {
		return 0, 0
	}

	value := text[:quotedLength(text, f.quote)]
	start = schemeLength(value)

	// In a list, the next string may be the header's value, but also just another name.
	isPair := f.separator[0] == ','
	if (isPair || f.isInSentence()) && !looksRandom(value[start:]) {
		return 0, 0
	}

	return start, len(value)
}

// bareSecretIn has to tell a value from the rest of an error, as in "get token: connection refused".
func (f field) bareSecretIn(text string) (start, end int) {
	start = schemeLength(text)
	end = start + lengthBefore(text[start:], wordEnds)
	word := text[start:end]

	isLast := lengthBefore(text[end:min(end+1, len(text))], lineEnds+",") == 0
	isSpaced := strings.HasSuffix(f.separator, " ")

	// These consist of several words, as in "Cookie: a=1; b=2" and "Authorization: SharedKey shop:abc".
	isCookie := strings.HasSuffix(strings.ToLower(f.name), "cookie") && strings.Contains(word, "=")
	hasParameters := start > 0 && strings.ContainsAny(strings.TrimRight(word, "=:"), "=:")
	if isCookie || hasParameters {
		return start, start + lengthBefore(text[start:], lineEnds)
	}

	var isSecret bool
	switch {
	case strings.HasSuffix(word, ":"):
		// The next link in a chain of errors.
	case start > 0:
		// "Authorization: Bearer abc", but not "authorization: token expired".
		isSecret = looksRandom(word) || (isLast && text[0] < 'a')
	case f.isList:
		isSecret = !f.isInSentence() || looksRandom(word)
	case !isSpaced:
		// "{Token:abc}", but neither "dial token:8080" nor "registry/secret:latest".
		beginsField := f.before != "" && strings.IndexByte("{[(, ", f.before[len(f.before)-1]) >= 0
		isSecret = (beginsField && strings.Trim(word, "0123456789") != "") || looksRandom(word)
	default:
		// "X-Api-Key: abc" and "password: abc", but not "token: expired".
		isCertain := strings.ContainsAny(f.name, "-_") || strings.EqualFold(f.name, "password")
		isSecret = looksRandom(word) || (isCertain && isLast && !f.isInSentence())
	}

	if !isSecret {
		return end, end
	}

	return start, end
}

// isInSentence reports whether the name follows another word, as in "unexpected token: '}'".
func (f field) isInSentence() bool {
	before, isSpaced := strings.CutSuffix(f.before, " ")
	followsWord := isSpaced && before != "" && isLetter(before[len(before)-1])

	return followsWord && f.nameQuote == "" && strings.HasPrefix(f.separator, ": ")
}

// findBearers returns the start and end offsets of bearer tokens, which need no name in front of them.
func findBearers(text string) (all [][2]int) {
	const scheme = "earer " // with either B

	for start := 0; ; {
		i := strings.Index(text[start:], scheme)
		if i < 0 {
			return all
		}

		start += i + len(scheme)
		if word := text[start : start+lengthBefore(text[start:], wordEnds)]; looksRandom(word) {
			all = append(all, [2]int{start, start + len(word)})
		}
	}
}

// schemeLength returns the length of the scheme with which a value begins, including its space, or 0.
func schemeLength(value string) int {
	for _, scheme := range schemes {
		if n := len(scheme); len(value) > n && value[n] == ' ' && strings.EqualFold(value[:n], scheme) {
			return n + 1
		}
	}

	return 0
}

// quotedLength returns the length of the string at the start of text, whose opening quote came before it.
func quotedLength(text, quote string) int {
	// Each level of JSON doubles the backslashes before a quote, and adds one. So a quote that is part of the string has
	// 1, 3, 5 … of them if the opening quote has none, and 3, 7, 11 … if that has one.
	period := 2 * len(quote)

	backslashes := 0
	for i := range len(text) {
		if text[i] == '\\' {
			backslashes++
			continue
		}

		// A double quote also ends a string in apostrophes, because it may be the end of a JSON string around that.
		isQuote := text[i] == '"' || text[i] == quote[len(quote)-1]
		if text[i] == '\n' || (isQuote && (backslashes+1)%period != 0) {
			return i - backslashes
		}

		backslashes = 0
	}

	return len(text) - backslashes
}

// followsString reports whether text begins with what can follow a string in JSON.
func followsString(text string) bool {
	return text == "" || strings.IndexByte(",:]} \t\r\n", text[0]) >= 0
}

// looksRandom reports whether a word is more like a credential than like a word, a number, a path or a URL.
func looksRandom(word string) bool {
	isAddress := strings.HasPrefix(word, "/") || strings.Contains(word, "://")
	if len(word) < minRandomSize || isAddress || strings.HasSuffix(word, ":") || strings.Contains(word, " ") {
		return false
	}

	// Base64 of a short password may have no digit, but then it has more capitals than a name such as AccessDenied.
	var lower, upper, digits int
	for _, c := range []byte(word) {
		switch {
		case 'a' <= c && c <= 'z':
			lower++
		case 'A' <= c && c <= 'Z':
			upper++
		case '0' <= c && c <= '9':
			digits++
		}
	}

	return (digits > 0 && lower+upper > 0) || (lower > 0 && 2*upper > lower)
}

// lengthBefore returns the length of text before the first of some characters.
func lengthBefore(text, ends string) int {
	if i := strings.IndexAny(text, ends); i >= 0 {
		return i
	}

	return len(text)
}

func isLetter(c byte) bool { return ('a' <= c && c <= 'z') || ('A' <= c && c <= 'Z') }
