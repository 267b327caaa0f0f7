package connect

import (
	"strings"

	"github.com/tenure-go/tenure"
)

// Error is a problem with the settings or with etcd that the operator can fix.
type Error struct {
	// Class is [tenure.ErrInvalidArgument], [tenure.ErrUnreachable], [tenure.ErrUnsupported], or
	// [tenure.ErrPermissionDenied], which includes TLS settings that do not match etcd's. The error matches it.
	Class error

	// What describes the problem, and Do how to fix it. Do may be empty.
	What, Do string

	// Err is the underlying error, if it adds something to What.
	Err error
}

func (e *Error) Error() string {
	message := e.What
	if e.Err != nil {
		message += ": " + e.Err.Error()
	}

	if e.Do != "" {
		message += "\n  " + e.Do
	}

	return message
}

// Is reports whether target is the error's class.
func (e *Error) Is(target error) bool { return target == e.Class }

func (e *Error) Unwrap() error { return e.Err }

// problem returns an error that names settings the way the operator gave them. Callers spell them as flags.
func (s Settings) problem(class error, what, do string) *Error {
	if s.FromVariables {
		flags := []string{"endpoints", "cacert", "cert", "key", "user", "password-file", "insecure-skip-tls-verify"}

		// The first pair keeps a text that names both from becoming "TENURE_USER or TENURE_USER".
		names := append(make([]string, 0, 2*len(flags)+2), "--user or TENURE_USER", "TENURE_USER")
		for _, flag := range flags {
			names = append(names, "--"+flag, Variables(flag)[0])
		}

		asVariables := strings.NewReplacer(names...)
		what = asVariables.Replace(what)
		do = asVariables.Replace(do)
	}

	return &Error{Class: class, What: what, Do: do}
}

// misuse returns the error for an invalid setting.
func (s Settings) misuse(what, do string) error {
	return s.problem(tenure.ErrInvalidArgument, what, do)
}

// unusable returns the error for a file that cannot be used. cause may be nil.
func (s Settings) unusable(what string, cause error) error {
	problem := s.problem(tenure.ErrInvalidArgument, what, "")
	problem.Err = cause
	return problem
}
