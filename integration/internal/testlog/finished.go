package main

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/tenure-go/tenure/integration/testkit"
)

// printFinished lists the top-level tests that have passed with all their subtests, and have not called
// testkit.Integration. Each line has the directory of a package and the name of a test.
func printFinished(output io.Writer, input io.Reader) error {
	passed := make(map[string]bool)
	unfinished := make(map[string]bool)

	err := readEvents(input, func(e event) {
		if e.Test == "" {
			return
		}

		e.Test, _, _ = strings.Cut(e.Test, "/")
		switch {
		case e.Action == "pass":
			passed[e.name()] = true
		case e.Action == "fail", e.Action == "skip", e.Action == "attr" && e.Key == testkit.VariesWithTag:
			unfinished[e.name()] = true
		}
	})
	if err != nil {
		return err
	}

	var text strings.Builder
	for _, name := range slices.Sorted(maps.Keys(passed)) {
		if !unfinished[name] {
			fmt.Fprintln(&text, name)
		}
	}

	_, err = io.WriteString(output, text.String())
	return err
}
