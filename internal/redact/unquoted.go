package redact

// Unquoted returns an error that wraps cause but has a constant text. Use it for probe responses, which are often
// public, because the errors of handlers and sources may contain secrets.
func Unquoted(text string, cause error) error { return unquotedError{text: text, cause: cause} }

type unquotedError struct {
	text  string
	cause error
}

func (e unquotedError) Error() string { return e.text }
func (e unquotedError) Unwrap() error { return e.cause }
