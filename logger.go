package tenure

import (
	"log/slog"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure/internal/loglimit"
)

// LoggerFromSlog returns a logger for the options of this module's packages that writes to a logger of package slog,
// at the levels that it enables. Fields keep their order, and a duration is a text such as "1m30s", even in JSON.
//
// If logger is nil, the result is the default of those options: it writes only warnings and errors, to [slog.Default].
func LoggerFromSlog(logger *slog.Logger) *zap.Logger { return loglimit.ToSlog(logger) }
