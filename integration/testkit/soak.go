package testkit

import (
	"os"
	"strconv"
	"testing"
	"time"
)

// "make soak" sets these variables, and each test reads those that suit it.
const (
	trialsEnv   = "TENURE_SOAK_TRIALS"
	durationEnv = "TENURE_SOAK_DURATION"
	seedEnv     = "TENURE_SOAK_SEED"
)

// IsSoak reports whether "make soak" is running the test.
func IsSoak() bool { return os.Getenv(trialsEnv) != "" || os.Getenv(durationEnv) != "" }

// SkipUnlessSoak skips a test that is too slow for CI.
func SkipUnlessSoak(tb testing.TB) {
	tb.Helper()
	if !IsSoak() {
		tb.Skipf("too slow for CI: run make soak TEST=%s", tb.Name())
	}
}

// SoakTrials returns TRIALS under "make soak", and otherwise usual.
func SoakTrials(tb testing.TB, usual int) int {
	tb.Helper()
	text := os.Getenv(trialsEnv)
	if text == "" {
		return usual
	}

	trials, err := strconv.Atoi(text)
	if err != nil || trials < 1 {
		tb.Fatalf("TRIALS is %q, want a number above 0", text)
	}

	return trials
}

// SoakSeed returns the seed of the first trial: SEED under "make soak", and otherwise 0.
func SoakSeed(tb testing.TB) int {
	tb.Helper()
	text := os.Getenv(seedEnv)
	if text == "" {
		return 0
	}

	seed, err := strconv.Atoi(text)
	if err != nil || seed < 0 {
		tb.Fatalf("SEED is %q, want a number from 0", text)
	}

	return seed
}

// SoakDuration returns DURATION under "make soak", and otherwise usual.
func SoakDuration(tb testing.TB, usual time.Duration) time.Duration {
	tb.Helper()
	text := os.Getenv(durationEnv)
	if text == "" {
		return usual
	}

	duration, err := time.ParseDuration(text)
	if err != nil || duration <= 0 {
		tb.Fatalf("DURATION is %q, want a positive duration such as 10m", text)
	}

	return duration
}
