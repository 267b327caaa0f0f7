package main

import (
	"io"
	"regexp"
	"slices"
	"strings"
)

// verbose matches what only -v prints about a test that passes: its result, and the lines from t.Log.
var verbose = regexp.MustCompile(`^( {4}\S| {8}| *--- )`)

// printResults prints about the same as go test does without -json.
//
// If a goroutine panics, the go command attributes that to the test that it has last heard of, which may have passed.
// So we must not discard all output of such tests, as gotestsum 1.13.0 does.
func printResults(output io.Writer, input io.Reader) error {
	pending := make(map[string][]event) // the output so far, by package
	show := func(events ...event) {
		for _, e := range events {
			_, _ = io.WriteString(output, e.Output)
		}
	}

	return readEvents(input, func(e event) {
		lines := pending[e.Package]
		hasSucceeded := e.Action == "pass" || e.Action == "skip"

		switch {
		case e.Action == "build-output":
			show(e)
		case e.Action == "output" && !strings.HasPrefix(e.Output, "=== "):
			pending[e.Package] = append(lines, e)
		case e.Test != "" && hasSucceeded:
			pending[e.Package] = slices.DeleteFunc(lines, func(line event) bool {
				return line.Test == e.Test && verbose.MatchString(line.Output)
			})
		case e.Test == "" && e.Action == "pass":
			show(lines[len(lines)-1]) // "ok", the name and the duration
		case e.Test == "" && e.Action == "fail":
			show(lines...)
		}
	})
}
