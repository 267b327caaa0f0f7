// Command testlog reads the output of "go test -json" from standard input, for .ci/run. Without -json or -v, the go
// command does not reveal which tests were skipped.
//
//	testlog results    prints a line for each package, and the output of those that fail
//	testlog skipped    lists the tests that were skipped, by reason
//	testlog finished   lists the tests that have passed, and to which the tag "integration" would add nothing
//
// Its exit status does not depend on the tests' results.
package main

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"strings"
)

func main() {
	var err error
	switch mode := strings.Join(os.Args[1:], " "); mode {
	case "results":
		err = printResults(os.Stdout, os.Stdin)
	case "skipped":
		err = printSkipped(os.Stdout, os.Stdin)
	case "finished":
		err = printFinished(os.Stdout, os.Stdin)
	default:
		err = fmt.Errorf(`the argument is %q, want "results", "skipped" or "finished"`, mode)
	}

	if err != nil {
		fmt.Fprintln(os.Stderr, "testlog:", err)
		os.Exit(1)
	}
}

// event is one line of the input. "go doc cmd/test2json" describes it.
type event struct{ Action, Package, Test, Output, Key string }

// name returns the directory of the event's package and the name of its test, such as "./lease TestLock/crash".
func (e event) name() string {
	return strings.Replace(e.Package, "github.com/tenure-go/tenure", ".", 1) + " " + e.Test
}

func readEvents(input io.Reader, handle func(event)) error {
	for decoder := json.NewDecoder(input); decoder.More(); {
		var e event
		if err := decoder.Decode(&e); err != nil {
			return fmt.Errorf(`want the output of "go test -json": %w`, err)
		}

		handle(e)
	}

	return nil
}
