// Command serve runs the simulated hub for tests that cannot import package hubsim. It prints the hub's connection
// string and runs until standard input is closed.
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
	flag.IntVar(&options.Partitions, "partitions", 1, "number of partitions")
	flag.IntVar(&options.Events, "events", 0, "number of initial events, across all partitions")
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
