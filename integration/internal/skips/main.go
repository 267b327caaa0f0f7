// Command skips reads the output of one or more runs of "go test -json" from standard input, and lists the tests that
// were skipped, by reason. It omits those that another run has executed, for example with other build tags.
package main

import (
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
)

func main() {
	skipped, err := readSkipped(os.Stdin)
	if err != nil {
		fmt.Fprintln(os.Stderr, "skips:", err)
		os.Exit(1)
	}

	fmt.Print(format(skipped))
}

// event is one line of the input. "go doc cmd/test2json" describes it.
type event struct{ Action, Package, Test, Output string }

// logged matches the first line of a message from t.Log or t.Skip.
var logged = regexp.MustCompile(`^\s+\S+\.go:\d+: (.*)`)

// readSkipped returns the names of the tests that no run has executed, by the reason in their latest run.
func readSkipped(input io.Reader) (map[string][]string, error) {
	lastMessage := make(map[string]string)
	reasons := make(map[string]string)
	executed := make(map[string]bool)

	for decoder := json.NewDecoder(input); decoder.More(); {
		var e event
		if err := decoder.Decode(&e); err != nil {
			return nil, fmt.Errorf(`want the output of "go test -json": %w`, err)
		}

		// A package without tests is reported as skipped, too.
		if e.Test == "" {
			continue
		}

		name := strings.Replace(e.Package, "github.com/tenure-go/tenure", ".", 1) + " " + e.Test
		switch e.Action {
		case "run":
			lastMessage[name] = "no reason given"
		case "output":
			if match := logged.FindStringSubmatch(e.Output); match != nil {
				lastMessage[name] = match[1]
			}
		case "skip":
			reasons[name] = lastMessage[name]
		case "pass", "fail":
			executed[name] = true
		}
	}

	skipped := make(map[string][]string)
	for name, reason := range reasons {
		if !executed[name] {
			skipped[reason] = append(skipped[reason], name)
		}
	}

	return skipped, nil
}

func format(skipped map[string][]string) string {
	if len(skipped) == 0 {
		return "none\n"
	}

	var text strings.Builder
	for _, reason := range slices.Sorted(maps.Keys(skipped)) {
		fmt.Fprintln(&text, reason)
		for _, name := range slices.Sorted(slices.Values(skipped[reason])) {
			fmt.Fprintf(&text, "    %s\n", name)
		}
	}

	return text.String()
}
