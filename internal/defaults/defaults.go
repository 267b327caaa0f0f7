// Package defaults provides the values of options that a program leaves unset: first its [Deployment] settings, and
// then the built-in values that several packages must agree on.
package defaults

import "time"

// Defaults of balancer.Options.
const (
	CheckpointInterval = 5 * time.Second
	DrainTimeout       = 25 * time.Second
)

// CheckpointCount is the lowest default for the number of events after which a consumer writes a checkpoint.
const CheckpointCount = 10_000
