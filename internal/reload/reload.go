// Package reload reads files that change while the process runs, such as renewed certificates and lists of tokens.
package reload

import (
	"sync"

	"go.uber.org/zap"
)

// Files calls read and returns its error, if any. Otherwise it returns a function that calls read again and returns the
// current value. If read fails then, for example because a file is only partly written, the function logs the error and
// returns the last value. It is safe for concurrent use.
func Files[T any](log *zap.Logger, read func() (T, error)) (latest func() T, err error) {
	value, err := read()
	if err != nil {
		return nil, err
	}
	var mu sync.Mutex
	var logged string // the last error, which is logged only once
	return func() T {
		mu.Lock()
		defer mu.Unlock()
		current, err := read()
		if err != nil {
			if logged != err.Error() {
				logged = err.Error()
				log.Warn("reading a changed file failed, still using its last content (will retry)", zap.Error(err))
			}
			return value
		}
		value, logged = current, ""
		return value
	}, nil
}
