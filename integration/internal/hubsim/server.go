package hubsim

import (
	"testing"
)

// Options says what the server serves.
type Options struct {
	// Hub is the event hub's name. Defaults to "orders".
	Hub string
	// Partitions is the number of partitions; their ids are "0", "1" and so on. Defaults to 4.
	Partitions int
	// Events is the number of events that are there from the start, in turn over all partitions. Defaults to none.
	Events int
	// AppendRate is the number of events a second that are appended while the server runs, in turn over all partitions.
	// Defaults to none.
	AppendRate int
	// BodySize is the least size in bytes of a generated event's body. Defaults to no more than what Body needs.
	BodySize int
	// Groups are the consumer groups beside $Default. Defaults to any that a client names.
	Groups []string
	// Host is the address to listen on. Defaults to localhost.
	Host string
	// Port is the port to listen on. Defaults to any that is free.
	Port int
	// Cert and Key are files in PEM. With them the server speaks TLS, too, which Python's client needs. Defaults to none.
	Cert, Key string
}

// Body is the JSON body of an event that the server generated. N is the event's sequence number.
type Body struct {
	Partition string `json:"partition"`
	N         int64  `json:"n"`
}

// Start starts a server and stops it when the test ends. It installs the server's packages first if need be. Where
// there is no Node that can run it, it fails the test.
func Start(tb testing.TB, options Options) *Server {
	tb.Helper()
	server, err := Launch(tb, options)
	if err != nil {
		tb.Fatalf("stand-in: %v", err)
	}
	tb.Cleanup(server.Stop)
	return server
}
