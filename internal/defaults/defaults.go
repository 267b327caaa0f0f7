// Package defaults has the values of options that a program leaves unset: first those of its [Deployment], and then
// the built-in ones that several packages must agree on.
package defaults

import "time"

// Defaults of balancer.Options.
const (
	CheckpointInterval = 5 * time.Second
	DrainTimeout       = 25 * time.Second
)
