package main

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"regexp"
	"slices"
	"strings"
)

// logged matches the first line of a message from t.Log or t.Skip.
var logged = regexp.MustCompile(`^\s+\S+\.go:\d+: (.*)`)

// printSkipped lists the skipped tests of one or more runs, under the reason in their latest run. It omits those that
// another run has executed, for example with other build tags.
func printSkipped(output io.Writer, input io.Reader) error {
	lastMessage := make(map[string]string)
	reasons := make(map[string]string)
	executed := make(map[string]bool)

	err := readEvents(input, func(e event) {
		// A package without tests is reported as skipped, too.
		if e.Test == "" {
			return
		}

		name := e.name()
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
	})
	if err != nil {
		return err
	}

	skipped := make(map[string][]string)
	for name, reason := range reasons {
		if !executed[name] {
			skipped[reason] = append(skipped[reason], name)
		}
	}

	var text strings.Builder
	for _, reason := range slices.Sorted(maps.Keys(skipped)) {
		fmt.Fprintln(&text, reason)
		for _, name := range slices.Sorted(slices.Values(skipped[reason])) {
			fmt.Fprintf(&text, "    %s\n", name)
		}
	}

	_, err = io.WriteString(output, cmp.Or(text.String(), "none\n"))
	return err
}
