package memberctx

// Unquoted returns an error with a constant text that wraps cause. It is for the responses to probes, which are often
// public, while the errors of handlers and sources may contain secrets.
func Unquoted(text string, cause error) error { return unquotedError{text, cause} }

type unquotedError struct {
	text  string
	cause error
}

func (e unquotedError) Error() string { return e.text }
func (e unquotedError) Unwrap() error { return e.cause }
