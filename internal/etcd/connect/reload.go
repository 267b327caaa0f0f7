package connect

import (
	"sync"

	"go.uber.org/zap"
)

// reloading rereads files that change while the process runs, such as renewed certificates. It calls read once and, if
// that succeeds, returns a function that reloads the value on every call. If a reload fails, for example because a file
// is only partly written, the function logs the error and returns the last good value. It is safe for concurrent use.
func reloading[T any](log *zap.Logger, read func() (T, error)) (latest func() T, err error) {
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

		value = current
		logged = ""
		return value
	}, nil
}
