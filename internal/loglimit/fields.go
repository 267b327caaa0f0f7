package loglimit

import (
	"slices"

	"go.uber.org/zap/zapcore"
)

// makeRoomFor returns a core without those of its own fields whose keys are in later, so that no line has a key twice.
// Strict JSON parsers reject such a line.
//
// A member gives its store a logger with the field "group", so that the lease's lines have it. But a store can also
// serve several groups, and so names the group in its own lines.
func (c *core) makeRoomFor(later []zapcore.Field) *core {
	own := outsideNamespace(c.fields)
	if len(own) < len(c.fields) {
		// The later fields go into the namespace, which only the program can have opened.
		return c
	}

	later = outsideNamespace(later)
	isReplaced := func(field zapcore.Field) bool {
		return field.Key != "" && slices.ContainsFunc(later, func(other zapcore.Field) bool { return other.Key == field.Key })
	}
	if !slices.ContainsFunc(own, isReplaced) {
		return c
	}

	// A core cannot forget a field, so start again with the program's.
	rest := *c
	rest.fields = slices.DeleteFunc(slices.Clone(own), isReplaced)
	rest.Core = c.original.With(rest.fields)

	return &rest
}

// outsideNamespace returns the fields before the first [go.uber.org/zap.Namespace].
func outsideNamespace(fields []zapcore.Field) []zapcore.Field {
	for i, field := range fields {
		if field.Type == zapcore.NamespaceType {
			return fields[:i]
		}
	}

	return fields
}
