package loglimit

import (
	"errors"
	"fmt"
	"slices"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"github.com/tenure-go/tenure/internal/redact"
)

// redacted returns the fields without secrets in their errors, such as the query of the URL in a *url.Error.
//
// An error without secrets stays as it is, because the program's core may use its type or its stack.
func redacted(fields []zapcore.Field) []zapcore.Field {
	result := fields

	for i, field := range fields {
		if field.Type != zapcore.ErrorType {
			continue
		}

		// Besides the message, zap logs an error's verbose form or its causes. It also survives a panic in Error.
		logged := zapcore.NewMapObjectEncoder()
		field.AddTo(logged)
		if !hasSecret(logged.Fields) {
			continue
		}

		// The slice belongs to the caller.
		result = slices.Clone(result)
		result[i] = zap.NamedError(field.Key, errors.New(redact.Known(fmt.Sprint(logged.Fields[field.Key]))))
	}

	return result
}

// hasSecret reports whether a value of a [zapcore.MapObjectEncoder] contains a secret.
func hasSecret(value any) bool {
	switch value := value.(type) {
	case string:
		return redact.Known(value) != value
	case []any:
		return slices.ContainsFunc(value, hasSecret)
	case map[string]any:
		for _, nested := range value {
			if hasSecret(nested) {
				return true
			}
		}
	}

	return false
}
