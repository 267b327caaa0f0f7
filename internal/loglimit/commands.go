package loglimit

import (
	"errors"
	"fmt"
	"slices"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"github.com/tenure-go/tenure/internal/shell"
)

// WithFlags returns a logger that adds flags to the commands in errors, reasons and remedies. log must come from [New].
func WithFlags(log *zap.Logger, flags []string) *zap.Logger {
	return log.WithOptions(zap.WrapCore(func(to zapcore.Core) zapcore.Core {
		if limited, is := to.(*core); is {
			completing := *limited
			completing.flags = flags

			return &completing
		}

		return to
	}))
}

// completed returns the fields with the flags in their commands. A field without a command stays as it is.
func completed(fields []zapcore.Field, flags []string) []zapcore.Field {
	if len(flags) == 0 {
		return fields
	}

	// The slice belongs to the caller.
	fields = slices.Clone(fields)

	for i, field := range fields {
		switch {
		case field.Type == zapcore.ErrorType:
			// Sprint survives a panic in Error.
			text := fmt.Sprint(field.Interface)
			if complete := shell.Complete(text, flags); complete != text {
				fields[i] = zap.NamedError(field.Key, errors.New(complete))
			}
		case field.Key == "error", field.Key == "reason", field.Key == "remedy":
			fields[i].String = shell.Complete(field.String, flags)
		}
	}

	return fields
}
