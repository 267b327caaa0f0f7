package hubsim

import (
	"testing"
	"time"
)

// Options configures a server.
type Options struct {
	// Hub is the event hub's name. Defaults to "orders".
	Hub string
	// Partitions is the number of partitions; their ids are "0", "1" and so on. Defaults to 4.
	Partitions int
	// Events is the number of initial events, distributed round-robin over the partitions. Defaults to none.
	Events int
	// AppendRate is the number of events to append per second, distributed round-robin over the partitions. Defaults to
	// none.
	AppendRate int
	// AppendEvery is the time between two rounds of those events, in whole milliseconds. Defaults to 20 ms.
	AppendEvery time.Duration
	// BodySize is the minimum size in bytes of a generated event's body. Defaults to no padding.
	BodySize int
	// Groups lists the consumer groups other than $Default. Defaults to accepting any group.
	Groups []string
	// Host is the address to listen on. Defaults to localhost.
	Host string
	// Port is the port to listen on. Defaults to a free port.
	Port int
}

// Body is the JSON body of an event that the server generated. N is the event's sequence number.
type Body struct {
	Partition string `json:"partition"`
	N         int64  `json:"n"`
}

// Start starts a server and stops it when the test ends. It installs the server's packages if necessary, and fails the
// test if no suitable Node is installed.
func Start(tb testing.TB, options Options) *Server {
	tb.Helper()
	server, err := Launch(tb, options)
	if err != nil {
		tb.Fatalf("simulated hub: %v", err)
	}
	tb.Cleanup(server.Stop)
	return server
}
