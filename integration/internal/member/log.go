package member

import (
	"sync"

	"go.uber.org/zap/zapcore"
)

// BlockableLog is a log that can be blocked, like a pipe that is not being read.
type BlockableLog struct {
	zapcore.LevelEnabler

	mu     sync.Mutex
	unread chan struct{} // closed when the log is read again; nil while it is read
}

// Block blocks or unblocks the log.
func (l *BlockableLog) Block(unread bool) {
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
func (l *BlockableLog) With([]zapcore.Field) zapcore.Core { return l }

// Check implements [zapcore.Core].
func (l *BlockableLog) Check(entry zapcore.Entry, to *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	return to.AddCore(entry, l)
}

// Write implements [zapcore.Core].
func (l *BlockableLog) Write(zapcore.Entry, []zapcore.Field) error {
	l.mu.Lock()
	unread := l.unread
	l.mu.Unlock()
	if unread != nil {
		<-unread
	}
	return nil
}

// Sync implements [zapcore.Core].
func (l *BlockableLog) Sync() error { return nil }
