package cli

import (
	"fmt"
	"io"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
	"github.com/tenure-go/tenure/internal/loglimit"
)

// The values of --log-format.
const (
	formatConsole = "console"
	FormatJSON    = "json"
)

// newLogger returns a logger that writes to w, in color if w is a terminal. hide removes secrets from each line.
// Repeated warnings are rate-limited.
func newLogger(w io.Writer, format, level string, hide func(string) string) (*zap.Logger, error) {
	threshold, err := zapcore.ParseLevel(level)
	if err != nil {
		return nil, problem.Misuse(fmt.Sprintf("--log-level must be debug, info, warn or error, not %q", level), "")
	}

	encoding := zap.NewProductionEncoderConfig()
	encoding.EncodeTime = zapcore.RFC3339NanoTimeEncoder
	encoding.EncodeDuration = zapcore.StringDurationEncoder
	var encoder zapcore.Encoder
	switch format {
	case FormatJSON:
		encoder = zapcore.NewJSONEncoder(encoding)
	case formatConsole:
		encoding.EncodeTime = zapcore.TimeEncoderOfLayout("15:04:05.000")
		encoding.EncodeLevel = zapcore.CapitalLevelEncoder
		encoding.ConsoleSeparator = " "
		if IsTerminal(w) {
			encoding.EncodeLevel = zapcore.CapitalColorLevelEncoder
		}

		encoder = zapcore.NewConsoleEncoder(encoding)
	default:
		return nil, problem.Misuse(fmt.Sprintf("--log-format must be console or json, not %q", format), "")
	}

	// Zap escapes only what JSON requires, but names from etcd and from clients may contain other controls.
	sink := zapcore.Lock(zapcore.AddSync(sanitizer{out: screen.Escaping(w), hide: hide}))
	return loglimit.New(zap.New(zapcore.NewCore(encoder, sink, threshold))), nil
}

// sanitizer removes secrets.
type sanitizer struct {
	out  io.Writer
	hide func(string) string
}

func (s sanitizer) Write(line []byte) (int, error) {
	if _, err := io.WriteString(s.out, s.hide(string(line))); err != nil {
		return 0, err //nolint:wrapcheck // It is an io.Writer.
	}

	return len(line), nil
}
