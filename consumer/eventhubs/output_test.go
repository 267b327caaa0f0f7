//go:build integration

package eventhubs_test

// Example needs Node for the simulated hub, so its output is checked here. It has no build tag itself, because that
// would hide it from the documentation.
func Example_output() {
	Example()

	// Output:
	// partition 0, event 0: {"partition":"0","n":0}
	// partition 0, event 1: {"partition":"0","n":1}
	// partition 0, event 2: {"partition":"0","n":2}
	// stopped: <nil>
	// checkpoint: 2
}
