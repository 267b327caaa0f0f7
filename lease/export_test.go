package lease

import "github.com/tenure-go/tenure/integration/testkit"

// OnGoClock returns a copy of options, which may be nil, for a lock that also works in virtual time.
func OnGoClock(options *LockOptions) *LockOptions {
	var changed LockOptions
	if options != nil {
		changed = *options
	}

	changed.Clock = testkit.Clock()
	return &changed
}
