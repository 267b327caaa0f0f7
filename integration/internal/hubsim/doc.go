// Package hubsim starts and controls the simulated hub in integration/hubsim. Tests use [Start], and programs use
// [Launch]. The server is a Node program, so Start fails the test if Node is missing.
//
// A server simulates one event hub whose partitions are in-memory logs. It exits when the test ends, or when its parent
// process dies and so closes the command pipe.
package hubsim
