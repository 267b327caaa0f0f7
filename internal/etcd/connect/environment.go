package connect

import (
	"slices"
	"strings"

	"github.com/tenure-go/tenure/internal/trim"
)

// Environment looks up environment variables, like [os.LookupEnv].
type Environment func(name string) (string, bool)

// Variables returns the environment variables that can set a flag. The first one that is set wins.
func Variables(flag string) []string {
	suffix := strings.ToUpper(strings.ReplaceAll(flag, "-", "_"))

	// These flags are shared with etcdctl.
	switch flag {
	case "endpoints", "cacert", "cert", "key", "user", "password", "insecure-skip-tls-verify", "dial-timeout":
		return []string{"TENURE_" + suffix, "ETCDCTL_" + suffix}
	}

	return []string{"TENURE_" + suffix}
}

// Get returns a variable without surrounding white space, such as the trailing newline of a file or a Secret.
func (lookup Environment) Get(name string) string {
	value, _ := lookup(name)
	if slices.Contains(slices.Concat(Variables("password"), Variables("user")), name) {
		// A password may begin or end with a space.
		return strings.Trim(value, "\r\n")
	}

	return trim.Space(value)
}

// Find returns the first variable for the flag that is set and not empty.
func (lookup Environment) Find(flag string) (name, value string) {
	for _, name := range Variables(flag) {
		if value := lookup.Get(name); value != "" {
			return name, value
		}
	}

	return "", ""
}

// SplitList splits a list at commas and line breaks. It trims the entries, and omits blank ones.
func SplitList(text string) (values []string) {
	for value := range strings.FieldsFuncSeq(text, func(r rune) bool { return strings.ContainsRune(",\r\n", r) }) {
		if value = trim.Space(value); value != "" {
			values = append(values, value)
		}
	}

	return values
}

// FindPassword sets the password from the environment or, failing that, from a User of the form name:password. It
// reports whether it used the latter. PasswordFile overrides both. As in etcdctl, if the password is given separately,
// User is only a name and may contain colons.
func (s *Settings) FindPassword(lookup Environment) (wasInUser bool) {
	if s.PasswordFile != "" || s.User == "" {
		return false
	}

	_, s.Password = lookup.Find("password")
	if s.Password != "" {
		return false
	}

	s.User, s.Password, _ = strings.Cut(s.User, ":")
	return s.Password != ""
}
