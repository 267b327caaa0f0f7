// Package churn measures a service whose tenants keep coming and going. Its tests limit what that costs, and how long a
// tenant waits. "make bench" publishes the figures.
//
// Most cases run in virtual time, on a simulated etcd. The order of goroutines and the members' jitter are not seeded,
// so the results of one case vary.
//
// It is for Tenure's own tests, and is not a supported API.
package churn

import (
	"strconv"
	"testing"
	"testing/synctest"
	"time"
)

// Case is a service with idle handlers and the default options. On average, one of its tenants arrives and one leaves
// each second.
type Case struct {
	Tenants, Replicas int

	// Refreshes means that a random replica calls Member.Refresh after each change.
	Refreshes bool

	// Target is the worst result that the tests accept.
	Target Result
}

// Cases returns the cases that have targets.
func Cases() []Case {
	// Without Refresh, a new tenant waits for the next regular call of a source.
	const (
		regularWait   = 31 * time.Second
		refreshedWait = time.Second
	)

	return []Case{
		{
			Tenants: 3000, Replicas: 6,
			Target: Result{Stored: 57, Calls: 7.7, Moves: 31, Wait: regularWait},
		},
		{
			Tenants: 3000, Replicas: 6, Refreshes: true,
			Target: Result{Stored: 100, Calls: 38, Moves: 31, Wait: refreshedWait},
		},
		{
			Tenants: 10_000, Replicas: 10,
			Target: Result{Stored: 159, Calls: 6.5, Moves: 32, Wait: regularWait},
		},
		{
			Tenants: 10_000, Replicas: 10, Refreshes: true,
			Target: Result{Stored: 278, Calls: 32, Moves: 32, Wait: refreshedWait},
		},
	}
}

// String returns the name of the case.
func (c Case) String() string {
	if c.Refreshes {
		return strconv.Itoa(c.Tenants) + " refreshed"
	}

	return strconv.Itoa(c.Tenants)
}

// Result is what the service does once the changes have gone on for a while.
type Result struct {
	Stored float64       // megabytes of keys and values that etcd puts in an hour
	Calls  float64       // of the source, by one replica in a minute
	Moves  float64       // of tenants that stay, in a minute
	Wait   time.Duration // the longest from a tenant's arrival until its handler starts
}

// Run plays the case in its own synctest bubble. It fails the test if two handlers of a tenant overlap.
func (c Case) Run(t *testing.T) (result Result) {
	t.Helper()

	synctest.Test(t, func(t *testing.T) {
		s := newSimulatedService(t, c.Tenants)
		defer s.stop()

		result = c.play(s)
	})

	return result
}

func (c Case) play(s *service) Result {
	const (
		warmUp   = 35 * time.Second
		measured = 2 * time.Minute
	)

	s.refreshes = c.Refreshes
	s.startSettled(c.Replicas)

	endChanges := s.changeSteadily(1)
	<-time.After(warmUp)

	s.takeCounts()
	<-time.After(measured)
	counted := s.takeCounts()

	endChanges()
	s.settle()

	return Result{
		Stored: float64(counted.stored) / 1e6 / measured.Hours(),
		Calls:  float64(counted.calls) / float64(c.Replicas) / measured.Minutes(),
		Moves:  float64(counted.moves) / measured.Minutes(),
		Wait:   counted.longestStart,
	}
}
