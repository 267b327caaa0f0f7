package validate

import "strings"

// IsHostPattern reports whether text is a host name without a scheme or a port. It may begin with "*.".
func IsHostPattern(text string) bool {
	name := strings.TrimPrefix(text, "*.")
	return name != "" && !strings.ContainsAny(name, ":/*, ")
}
