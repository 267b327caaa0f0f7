// Command serve runs the stand-in for Event Hubs for a test that cannot import package hubsim. It prints a connection
// string of the hub and goes on until its standard input ends.
package main

import (
	"flag"
	"fmt"
	"io"
	"log"
	"os"

	"github.com/tenure-go/tenure/integration/internal/hubsim"
)

func main() {
	var options hubsim.Options
	flag.IntVar(&options.Partitions, "partitions", 1, "its partitions")
	flag.IntVar(&options.Events, "events", 0, "events that are there from the start, over all partitions")
	flag.Parse()
	server, err := hubsim.Launch(command{}, options)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(server.HubConnectionString())
	_, _ = io.Copy(io.Discard, os.Stdin)
	server.Stop()
}

// command is the [hubsim.Caller] of this command.
type command struct{}

func (command) Helper() {}

func (command) Logf(format string, args ...any) { log.Printf(format, args...) }

func (command) Fatalf(format string, args ...any) { log.Fatalf(format, args...) }
