//go:build integration

package sicknode

import (
	"flag"
	"runtime/debug"
	"testing"
	"time"

	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

var (
	allFlag     = flag.Bool("all", false, "run all cells instead of all pairs, and print a table of the times")
	runsFlag    = flag.Int("runs", 1, "multiplies how often each cell runs")
	resultsFlag = flag.String("results", "", "a file to which each run appends its measurements, as a line of JSON")
	logFlag     = flag.Bool("log", false, "print the logs of runs that pass too")

	clientFlag = flag.String("client", string(openClient),
		"open (connect.Open), own (with lease.DialOptions), bare (without), or balanced (one address for all nodes)")
	quorumFlag = flag.Duration("quorum", 0, "how long healthy nodes need for a read or write, as between regions")
	spreadFlag = flag.String("spread", "", "rolling (the fault moves to the next node every 10 s), or two (nodes)")
)

func TestMain(m *testing.M) {
	// The runs allocate much and keep little, so collections would take much of their CPU time.
	debug.SetGCPercent(800)
	etcdtest.Main(m)
}

// pause lets time pass, which is virtual except on real etcd nodes.
func pause(duration time.Duration) { <-time.After(duration) }
