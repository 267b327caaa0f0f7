package member

import (
	"sync"

	"go.uber.org/zap/zapcore"
)

// blockableLog is a log that can be blocked, like a pipe that is not being read.
type blockableLog struct {
	zapcore.LevelEnabler

	mu     sync.Mutex
	unread chan struct{} // closed when the log is read again; nil while it is read
}

// block blocks or unblocks the log.
func (l *blockableLog) block(unread bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case unread && l.unread == nil:
		l.unread = make(chan struct{})
	case !unread && l.unread != nil:
		close(l.unread)
		l.unread = nil
	}
}

// With implements [zapcore.Core].
//
//nolint:ireturn // The interface demands it.
func (l *blockableLog) With([]zapcore.Field) zapcore.Core { return l }

// Check implements [zapcore.Core].
func (l *blockableLog) Check(entry zapcore.Entry, to *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	return to.AddCore(entry, l)
}

// Write implements [zapcore.Core].
func (l *blockableLog) Write(zapcore.Entry, []zapcore.Field) error {
	l.mu.Lock()
	unread := l.unread
	l.mu.Unlock()
	if unread != nil {
		<-unread
	}
	return nil
}

// Sync implements [zapcore.Core].
func (l *blockableLog) Sync() error { return nil }
