//go:build !race

package testkit

// UnderRace reports whether the tests were built with -race.
const UnderRace = false
