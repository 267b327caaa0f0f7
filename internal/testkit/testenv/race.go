//go:build race

package testenv

// UnderRace reports whether the tests were built with -race.
const UnderRace = true
