// Package surface tests that this tree keeps what users of the baseline rely on: the stable names of the Go API,
// commands, flags, environment variables, metrics, alerts, the fields of JSON output and logs, and the chart's values.
//
// A break passes only if CHANGELOG.md has a new step that names it, below a heading that begins with "### Upgrading". A
// test that fails prints the names that the step needs.
//
// The tests have the build tag "integration", and "make test-upgrade" runs them.
package surface
