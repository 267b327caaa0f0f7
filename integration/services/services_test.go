//go:build integration

package main

import (
	"bytes"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/child"
	"github.com/tenure-go/tenure/integration/testkit/pgtest"
)

func TestMain(m *testing.M) {
	for _, variable := range []string{"TENURE_ENDPOINTS", "EVENTHUB_CONNECTION_STRING", "DATABASE_URL"} {
		_ = os.Unsetenv(variable) // The tests must not use services of the developer.
	}
	os.Exit(m.Run())
}

// waitTimeout is how long a test waits for a program.
const waitTimeout = 2 * time.Minute

// output collects the standard output of several processes of a program, in order of arrival.
type output struct {
	mu      sync.Mutex
	lines   []string
	changed chan struct{} // closed with each line
}

func (o *output) add(line []byte) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.lines = append(o.lines, string(line))
	close(o.changed)
	o.changed = make(chan struct{})
}

// await waits until the lines meet a condition, and returns them.
func (o *output) await(t *testing.T, enough func(lines []string) bool) []string {
	t.Helper()
	late := time.After(waitTimeout)
	for {
		o.mu.Lock()
		lines, changed := slices.Clone(o.lines), o.changed
		o.mu.Unlock()
		if enough(lines) {
			return lines
		}
		select {
		case <-changed:
		case <-late:
			require.FailNow(t, "the program does not continue", "%q", lines)
		}
	}
}

// prepare builds an example, and returns a function that starts an instance of it.
func prepare(t *testing.T, s *services, example string) (start func() *child.Process, printed *output) {
	t.Helper()
	program, err := s.build("../../examples/" + example)
	require.NoError(t, err)
	printed = &output{changed: make(chan struct{})}
	return func() *child.Process {
		command := testkit.Command(program)
		command.Env = append(os.Environ(), s.variables...)
		stderr := &bytes.Buffer{}
		command.Stderr = stderr
		stdout, err := command.StdoutPipe()
		require.NoError(t, err)
		process, err := child.Start(example, command, child.Stream{From: stdout, Line: printed.add})
		require.NoError(t, err)
		t.Cleanup(func() {
			process.Kill()
			if t.Failed() {
				t.Logf("%s:\n%s", example, stderr)
			}
		})
		return process
	}, printed
}

// finish stops a process gracefully, as a rollout would.
func finish(t *testing.T, process *child.Process) {
	t.Helper()
	require.NoError(t, process.Signal(syscall.SIGTERM))
	require.Zero(t, process.Wait())
}

// The documentation's examples behave as described while their processes start, stop and crash.
func TestExamples(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("starts processes")
	}
	s := &services{}
	err := s.start()
	t.Cleanup(func() { require.NoError(t, s.stop()) })
	require.NoError(t, err)
	url, _ := strings.CutPrefix(s.variables[2], "DATABASE_URL=")
	database := pgtest.Open(t, url)

	// Each partition is counted without gaps or duplicates, even though its owner changes.
	t.Run("counting", func(t *testing.T) {
		t.Parallel()
		start, printed := prepare(t, s, "counting")
		first := start()
		count := func(lines []string) (counts [4]int) {
			for _, line := range lines {
				var partition, event int
				_, err := fmt.Sscanf(line, "partition %d event %d", &partition, &event)
				require.NoError(t, err, line)
				require.Equal(t, counts[partition], event, "%q", lines)
				counts[partition]++
			}
			return counts
		}
		before := count(printed.await(t, func(lines []string) bool { return len(lines) > 4 }))
		start()
		finish(t, first)
		printed.await(t, func(lines []string) bool {
			for i, n := range count(lines) {
				if n < before[i]+3 {
					return false
				}
			}
			return true
		})
	})

	t.Run("lock", func(t *testing.T) {
		t.Parallel()
		start, printed := prepare(t, s, "lock")
		first := start()
		printed.await(t, func(lines []string) bool { return len(lines) > 0 })
		start()
		finish(t, first)
		printed.await(t, func(lines []string) bool { return slices.Index(lines[1:], "label 1") >= 0 })
	})

	t.Run("orders", func(t *testing.T) {
		t.Parallel()
		start, printed := prepare(t, s, "orders")
		first := start()
		awaitOrders := func(want int) {
			t.Helper()
			require.Eventually(t, func() bool {
				var orders int
				err := database.QueryRowContext(t.Context(), `select count(*) from orders`).Scan(&orders)
				return err == nil && orders >= want // At first, there is no table.
			}, waitTimeout, 50*time.Millisecond)
		}
		awaitOrders(20)
		printed.await(t, func(lines []string) bool { return slices.Contains(lines, "order 0 of partition 0") })
		second := start()
		first.Kill()
		// The first process may leave gaps, because it handles events concurrently. After a slow start, there are 400
		// orders before the second one has filled them.
		var orders, different, expected int
		count := func() error {
			return database.QueryRowContext(t.Context(), `select count(*), count(distinct (partition, number)),
				(select sum(last + 1) from (select max(number) as last from orders group by partition) as ends) from orders`).
				Scan(&orders, &different, &expected)
		}
		require.NoError(t, count())
		awaitOrders(max(400, expected+100))
		require.Eventually(t, func() bool { return count() == nil && different == expected }, waitTimeout,
			50*time.Millisecond, "none is missing")
		finish(t, second)
		require.NoError(t, count())
		require.Equal(t, different, orders, "none is there twice")
	})

	t.Run("invoices", func(t *testing.T) {
		t.Parallel()
		start, _ := prepare(t, s, "invoices")
		processes := []*child.Process{start(), start(), start()}
		for _, process := range processes {
			require.Zero(t, process.Wait())
		}
		var invoices, customers int
		require.NoError(t, database.QueryRowContext(t.Context(),
			`select count(*), count(distinct customer) from invoices`).Scan(&invoices, &customers))
		require.Equal(t, []int{10000, 10000}, []int{invoices, customers})
	})
}
