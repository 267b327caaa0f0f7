// Package loglimit keeps logging from harming the process. It rate-limits warnings and errors, which would otherwise
// repeat for every checkpoint while etcd rejects writes, for example. It also stops callers from waiting for a blocked
// log, such as a full pipe, which must not cost a process its lease. And it hides the secrets in logged errors,
// completes the commands that a line advises, and keeps a line from repeating a field of its logger.
package loglimit

import (
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"

	"github.com/tenure-go/tenure/internal/timelimit"
)

// Each message can be written burst times in a row, and then once per interval.
const (
	burst    = 10
	interval = 10 * time.Second
)

// writeTimeout is how long a caller waits for a line to be written.
const writeTimeout = 250 * time.Millisecond

// maxOffers is how often a line without limits is offered to the program's core. Concurrent lines compete for each turn
// that a sampler grants, so it is far above the 100 that one line needs.
const maxOffers = 10_000

// New returns a logger that writes each warning and error in bursts of at most ten, and then once every ten seconds.
// The field not_logged counts the lines suppressed since the previous one. Derived loggers share these limits unless
// they have a different name. If log is nil, warnings and errors go to [slog.Default].
//
// While log is blocked, the returned logger drops all lines. Once it recovers, the logger reports how many.
func New(log *zap.Logger) *zap.Logger {
	if log == nil {
		log = ToSlog(nil)
	}

	return log.WithOptions(zap.WrapCore(func(to zapcore.Core) zapcore.Core {
		// A member passes its logger on to its store, for example. Both must share one set of limits.
		if _, limited := to.(*core); limited {
			return to
		}

		c := &core{Core: to, original: to, limits: &limits{messages: make(map[message]*bucket)}}
		c.calls = timelimit.NewCalls(writeTimeout, func(dropped int) {
			_ = c.Write(zapcore.Entry{
				Level: zapcore.WarnLevel, Time: time.Now(), Message: "log was blocked, lines are missing",
			}, []zapcore.Field{notLogged(dropped)})
		})

		return c
	}))
}

// Off returns a logger without rate limits. Use it when the fields of every line matter.
func Off(log *zap.Logger) *zap.Logger {
	return log.WithOptions(zap.WrapCore(func(to zapcore.Core) zapcore.Core {
		if limited, is := to.(*core); is {
			unlimited := *limited
			unlimited.limits = nil

			return &unlimited
		}

		return to
	}))
}

// core wraps the program's core with the rate limits, the write timeout and the redaction.
type core struct {
	zapcore.Core // original, with the fields

	original zapcore.Core    // the program's core
	fields   []zapcore.Field // from With

	limits *limits // nil without limits
	calls  *timelimit.Calls
	flags  []string // see WithFlags
}

// With implements [zapcore.Core].
//
//nolint:ireturn // The interface demands it.
func (c *core) With(fields []zapcore.Field) zapcore.Core {
	fields = completed(redacted(fields), c.flags)

	derived := *c.makeRoomFor(fields)
	derived.Core = derived.Core.With(fields)
	derived.fields = slices.Concat(derived.fields, fields)

	return &derived
}

// Check implements [zapcore.Core].
func (c *core) Check(entry zapcore.Entry, to *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	if !c.Enabled(entry.Level) {
		return to
	}

	if entry.Level < zapcore.WarnLevel || c.limits == nil {
		return to.AddCore(entry, c)
	}

	write, omitted := c.limits.next(message{logger: entry.LoggerName, text: entry.Message}, entry.Time)
	switch {
	case !write:
		return to
	case omitted > 0:
		return to.AddCore(entry, c.With([]zapcore.Field{notLogged(omitted)}))
	}

	return to.AddCore(entry, c)
}

// Write implements [zapcore.Core]. It returns before the line is written if that takes too long.
func (c *core) Write(entry zapcore.Entry, fields []zapcore.Field) error {
	c.calls.Do(func() {
		if line := c.makeRoomFor(fields).offer(entry); line != nil {
			line.Write(completed(redacted(fields), c.flags)...)
		}
	})

	return nil
}

// offer returns the line with those of the program's cores that want it, or nil if none does. The Write of a tee would
// send it to all its cores, whatever their levels.
func (c *core) offer(entry zapcore.Entry) *zapcore.CheckedEntry {
	line := c.Core.Check(entry, nil)

	// zap.NewProduction samples: after 100 lines with one message in a second, it takes only every 100th. If a process
	// logs the last positions of 300 partitions, most would be missing. So we offer such a line until it is its turn. A
	// unique message would pass immediately, but cores that route or filter by message would no longer match it.
	for offers := 1; line == nil && c.limits == nil && offers < maxOffers; offers++ {
		line = c.Core.Check(entry, nil)
	}

	return line
}

func notLogged(lines int) zapcore.Field { return zap.Int("not_logged", lines) }

type limits struct {
	mu       sync.Mutex
	messages map[message]*bucket // Messages are constants, so there are few.
}

type message struct{ logger, text string }

// bucket is a message's token bucket.
type bucket struct {
	full    time.Time // when the message can be written burst times again
	omitted int
}

// next reports whether to write a message now, and how many were suppressed before it.
func (l *limits) next(m message, now time.Time) (write bool, omitted int) {
	l.mu.Lock()
	defer l.mu.Unlock()

	b := l.messages[m]
	if b == nil {
		b = new(bucket)
		l.messages[m] = b
	}

	if b.full.Before(now) {
		b.full = now
	}

	// Each line moves full by one interval, so full is one interval ahead for each token that is missing.
	if b.full.Sub(now) > (burst-1)*interval {
		b.omitted++
		return false, 0
	}

	b.full = b.full.Add(interval)
	omitted = b.omitted
	b.omitted = 0
	return true, omitted
}
