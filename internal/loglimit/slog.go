package loglimit

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// ToSlog returns a logger without limits that writes to a logger of package slog, at the levels that this enables. If
// that is nil, it writes warnings and errors to whatever [slog.Default] is at the time.
func ToSlog(to *slog.Logger) *zap.Logger { return zap.New(&slogCore{logger: to}) }

// slogCore passes zap's entries to package slog.
type slogCore struct {
	logger *slog.Logger // nil for the default
	attrs  []slog.Attr  // from With
}

// handler returns where the entries go.
func (c *slogCore) handler() slog.Handler {
	if c.logger == nil {
		return slog.Default().Handler()
	}

	return c.logger.Handler()
}

// slogLevel converts a level. Both packages have 0 for "info", but slog's levels are four apart, and end at "error".
func slogLevel(level zapcore.Level) slog.Level { return min(4*slog.Level(level), slog.LevelError) }

// Enabled implements [zapcore.Core].
func (c *slogCore) Enabled(level zapcore.Level) bool {
	if c.logger == nil && level < zapcore.WarnLevel {
		return false
	}

	return c.handler().Enabled(context.Background(), slogLevel(level))
}

// With implements [zapcore.Core].
//
//nolint:ireturn // The interface demands it.
func (c *slogCore) With(fields []zapcore.Field) zapcore.Core {
	return &slogCore{logger: c.logger, attrs: c.attrsWith(fields)}
}

// Check implements [zapcore.Core].
func (c *slogCore) Check(entry zapcore.Entry, to *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	if !c.Enabled(entry.Level) {
		return to
	}

	return to.AddCore(entry, c)
}

// Write implements [zapcore.Core].
func (c *slogCore) Write(entry zapcore.Entry, fields []zapcore.Field) error {
	record := slog.NewRecord(entry.Time, slogLevel(entry.Level), entry.Message, entry.Caller.PC)
	if entry.LoggerName != "" {
		record.AddAttrs(slog.String("logger", entry.LoggerName))
	}

	record.AddAttrs(grouped(c.attrsWith(fields))...)

	return c.handler().Handle(context.Background(), record) //nolint:wrapcheck // zap reports it.
}

// Sync implements [zapcore.Core].
func (*slogCore) Sync() error { return nil }

// namespace is the value of an attribute that stands for [zap.Namespace].
type namespace struct{}

// attrsWith returns the core's attributes, followed by the fields in their order.
func (c *slogCore) attrsWith(fields []zapcore.Field) []slog.Attr {
	attrs := slices.Clip(c.attrs)

	for _, field := range fields {
		if field.Type == zapcore.NamespaceType {
			attrs = append(attrs, slog.Any(field.Key, namespace{}))
			continue
		}

		// This turns an error into the text that redacted has checked. If slog got the error itself, it would call its
		// MarshalJSON, which may reveal more.
		encoder := zapcore.NewMapObjectEncoder()
		field.AddTo(encoder)

		for _, key := range slices.Sorted(maps.Keys(encoder.Fields)) {
			value := encoder.Fields[key]

			// slog's text has "10s", but its JSON would have 10000000000.
			if duration, is := value.(time.Duration); is {
				value = duration.String()
			}

			attrs = append(attrs, slog.Any(key, value))
		}
	}

	return attrs
}

// grouped moves the attributes after a namespace into a group.
func grouped(attrs []slog.Attr) []slog.Attr {
	for i, attr := range attrs {
		if _, is := attr.Value.Any().(namespace); is {
			return append(attrs[:i:i], slog.GroupAttrs(attr.Key, grouped(attrs[i+1:])...))
		}
	}

	return attrs
}
