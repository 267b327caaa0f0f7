package loglimit

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest/observer"
)

// An error repeats for a minute, a hundred times a second. Other messages, and loggers with other names, are not
// affected.
func TestLogger_CountsRepeatedErrors(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		to, written := observer.New(zap.InfoLevel)
		log := New(zap.New(to))
		const errors, every = 6000, 10 * time.Millisecond
		for range errors {
			log.With(zap.String("partition", "7")).Error("checkpoint failed")
			log.Info("changed")
			<-time.After(every)
		}
		log.Named("other").Error("checkpoint failed")
		log.Warn("link failed")

		failed := written.FilterMessage("checkpoint failed").FilterLoggerName("").All()
		require.Len(t, failed, burst+5)
		told := 0
		for _, line := range failed {
			omitted, _ := line.ContextMap()["not_logged"].(int64)
			told += 1 + int(omitted)
			require.Equal(t, "7", line.ContextMap()["partition"])
		}
		require.InDelta(t, errors, told, float64(interval/every))
		require.Equal(t, errors, written.FilterMessage("changed").Len())
		require.Equal(t, 1, written.FilterLoggerName("other").Len())
		require.Equal(t, 1, written.FilterMessage("link failed").Len())

		<-time.After(burst * interval)
		before := written.Len()
		for range 2 * burst {
			log.Error("checkpoint failed")
		}
		require.Equal(t, burst, written.Len()-before)
	})
}

// blockedLog is a log whose writes block until it is closed.
type blockedLog chan struct{}

func (b blockedLog) Write(line []byte) (int, error) { <-b; return len(line), nil }

func (b blockedLog) Sync() error { <-b; return nil }

// No caller waits long for a blocked log. Once the log recovers, it reports how many lines are missing.
func TestLogger_BlockedOutputDoesNotBlockCallers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		to, written := observer.New(zap.InfoLevel)
		blocked := make(blockedLog)
		encoder := zapcore.NewJSONEncoder(zap.NewProductionEncoderConfig())
		log := New(zap.New(zapcore.NewTee(zapcore.NewCore(encoder, blocked, zap.InfoLevel), to)))
		began := time.Now()
		for range 100 {
			log.Info("planned")
			log.Named("store").With(zap.String("partition", "7")).Warn("partition lost")
			Off(log).Warn("last checkpoint lost")
			log.Debug("is not written")
		}
		require.LessOrEqual(t, time.Since(began), writeTimeout)
		close(blocked)
		synctest.Wait()
		missing := written.FilterMessage("log was blocked, lines are missing").All()
		require.Len(t, missing, 1)
		require.Equal(t, int64(100+burst+100-1), missing[0].ContextMap()["not_logged"])
	})
}

func TestOff_IsNotSampled(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		// The program samples as zap.NewProduction does, and has a second destination that takes only fatal errors.
		to, written := observer.New(zap.InfoLevel)
		fatal, writtenAsFatal := observer.New(zap.FatalLevel)
		log := New(zap.New(zapcore.NewSamplerWithOptions(zapcore.NewTee(to, fatal), time.Second, 100, 100)))

		for partition := range 10_000 {
			Off(log.With(zap.Int("partition", partition))).Error("last checkpoint lost")
			log.Info("planned")
		}

		// The other lines are sampled, and the levels still apply.
		require.Equal(t, 10_000, written.FilterMessage("last checkpoint lost").Len())
		require.Equal(t, 199, written.FilterMessage("planned").Len())
		require.Zero(t, writtenAsFatal.Len())
	})
}

// without is a core that rejects one message.
type without struct {
	zapcore.Core

	message string
}

func (w without) Check(entry zapcore.Entry, to *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	if entry.Message == w.message {
		return to
	}

	return w.Core.Check(entry, to)
}

func TestOff_ObeysFilterByMessage(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		to, written := observer.New(zap.InfoLevel)
		log := Off(New(zap.New(without{to, "partition was recreated"})))

		log.Warn("partition was recreated")
		log.Warn("last checkpoint lost")

		require.Len(t, written.All(), 1)
		require.Equal(t, "last checkpoint lost", written.All()[0].Message)
	})
}

// A logger can be passed on, and is then limited once. Off removes the limit.
func TestLogger_AppliesLimitOnce(t *testing.T) {
	t.Parallel()
	to, written := observer.New(zap.InfoLevel)
	log := New(New(zap.New(to)).Named("balancer"))
	for range 2 * burst {
		log.Warn("partition lost")
		Off(log).Warn("last checkpoint lost")
	}
	require.Equal(t, burst, written.FilterMessage("partition lost").Len())
	require.Equal(t, 2*burst, written.FilterMessage("last checkpoint lost").Len())
	New(nil).Warn("is not written")
}
