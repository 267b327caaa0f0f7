package integration_test

import (
	"context"
	"fmt"
	"maps"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/integration/internal/checker"
	"github.com/tenure-go/tenure/integration/internal/member"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
)

// processGroup runs the members of a group, each in its own process, and records their reports and etcd's history.
// Times are on the clock of member.Now.
type processGroup struct {
	*observations

	t       *testing.T
	config  member.Config // without the owner id
	binary  string        // see memberBinary
	title   string        // for file names
	client  *clientv3.Client
	prefix  string // of the group's keys
	etcd    *checker.Recorder
	members map[string]*member.Process

	// The members' reports, and the owners of the partitions.
	leaving map[string]bool // These may exit.
	killed  map[string][]checker.Interval
	reports map[string][]member.Report
	handler map[string]string        // member whose handler started last, by partition
	owner   map[string]string        // by partition, in etcd
	since   map[string]time.Duration // when the recorder received the owner, by partition
}

// newProcessGroup returns a group without members on an etcd.
func newProcessGroup(t *testing.T, endpoints []string, partitions int, change ...func(*member.Config)) *processGroup {
	t.Helper()
	group := "local/events/" + titleOf(t)
	client := etcdtest.NewClient(t, endpoints)
	return newRecordedGroup(t, client, endpoints, group, partitions, change...)
}

// newRecordedGroup is newProcessGroup with another client and group. The members connect to endpoints.
func newRecordedGroup(
	t *testing.T, client *clientv3.Client, endpoints []string, group string, partitions int,
	change ...func(*member.Config),
) *processGroup {
	t.Helper()
	c := newGroup(t, client, endpoints, group, partitions, change...)
	c.etcd = checker.Record(client, c.prefix, member.Now, c.follow)
	t.Cleanup(c.etcd.Stop)
	return c
}

// titleOf returns the name of a test for use in file names.
func titleOf(t *testing.T) string {
	t.Helper()
	return strings.ToLower(strings.ReplaceAll(t.Name(), "/", "."))
}

// newGroup is newRecordedGroup without a recorder. The caller must set one.
func newGroup(
	t *testing.T, client *clientv3.Client, endpoints []string, group string, partitions int,
	change ...func(*member.Config),
) *processGroup {
	t.Helper()
	c := &processGroup{
		observations: &observations{}, t: t, title: titleOf(t), binary: memberBinary(t),
		config: member.Config{
			Endpoints: endpoints, Group: group, Partitions: partitions, TTL: ttl, CheckpointEvery: 10,
			Stream: member.Stream{Start: member.Now(), Every: 20 * time.Millisecond},
		},
		client:  client,
		prefix:  "/tenure/v1/" + group + "/",
		members: make(map[string]*member.Process),
		leaving: make(map[string]bool),
		killed:  make(map[string][]checker.Interval),
		reports: make(map[string][]member.Report),
		handler: make(map[string]string),
		owner:   make(map[string]string),
		since:   make(map[string]time.Duration),
	}
	for _, change := range change {
		change(&c.config)
	}
	t.Cleanup(c.killAll)
	return c
}

// reportEnv is the environment variable that names the directory for reports.
const reportEnv = "TENURE_CHAOS_REPORTS"

// killAll kills the running members. If the test failed, it also prints or writes their logs.
func (c *processGroup) killAll() {
	for name := range c.members {
		c.allowExit(name)
	}
	for name, process := range c.members {
		process.Kill()
		switch dir := os.Getenv(reportEnv); {
		case !c.t.Failed():
		case dir != "":
			require.NoError(c.t, os.MkdirAll(dir, 0o750))
			path := filepath.Join(dir, c.title+"-"+name+".log")
			require.NoError(c.t, os.WriteFile(path, []byte(process.Log(math.MaxInt)), 0o600))
		default:
			c.t.Logf("end of %s's log:\n%s", name, process.Log(logTail))
		}
	}
}

func (c *processGroup) allowExit(name string) { c.update(func() { c.leaving[name] = true }) }

func (c *processGroup) start(names ...string) {
	c.t.Helper()
	for _, name := range names {
		config := c.config
		config.OwnerID = name
		c.update(func() { delete(c.leaving, name) })
		process, err := member.Start(c.binary, config, func(r member.Report) {
			c.update(func() {
				c.reports[name] = append(c.reports[name], r)
				if r.Kind == member.Started {
					c.handler[r.Partition] = name
				}
			})
		})
		require.NoError(c.t, err)
		c.members[name] = process
		go func() {
			<-process.Exited()
			c.update(func() {}) // makes await check again
		}()
	}
}

// signal sends a signal and returns the time just afterwards.
func (c *processGroup) signal(name string, signal syscall.Signal) time.Duration {
	c.t.Helper()
	if signal == syscall.SIGTERM || signal == syscall.SIGKILL {
		c.allowExit(name)
	}
	began := member.Now()
	require.NoError(c.t, c.members[name].Signal(signal))
	sent := member.Now()
	if signal == syscall.SIGKILL {
		c.killed[name] = append(c.killed[name], checker.Interval{From: began, To: sent})
	}
	return sent
}

// leave stops members with SIGTERM, and checks that they exit successfully.
func (c *processGroup) leave(names ...string) {
	c.t.Helper()
	for _, name := range names {
		c.signal(name, syscall.SIGTERM)
	}
	for _, name := range names {
		c.await(name+" exits", func() bool { return hasExited(c.members[name]) })
		require.Zero(c.t, c.members[name].Wait(), "%s's exit code after SIGTERM", name)
	}
}

func hasExited(process *member.Process) bool {
	select {
	case <-process.Exited():
		return true
	default:
		return false
	}
}

// follow records the owners.
func (c *processGroup) follow(changes []checker.Change) {
	c.update(func() {
		for _, change := range changes {
			if change.Kind == checker.Ownership && change.Group == c.prefix {
				c.owner[change.Partition], c.since[change.Partition] = change.OwnerID, change.Received
			}
		}
	})
}

// run returns the record of the group up to now.
func (c *processGroup) run() checker.Recording {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), awaitTimeout)
	defer cancel()
	now, err := c.client.Put(ctx, c.prefix+"~", "") // The record is complete when it contains this change.
	require.NoError(c.t, err)
	require.NoError(c.t, c.etcd.Await(ctx, now.Header.Revision))
	run := checker.Recording{
		Partitions: harness.Partitions(c.config.Partitions), Reports: make(map[string][]member.Report), Killed: c.killed,
	}
	run.Changes, run.Gaps = c.etcd.Changes(c.prefix)
	c.update(func() {
		for name, reports := range c.reports {
			run.Reports[name] = slices.Clone(reports)
		}
	})
	return run
}

// requireGuarantees checks the guarantees that hold in each run in which handlers respect their contexts. Call it when
// all members have exited, the last ones without an error.
func (c *processGroup) requireGuarantees() checker.Stats {
	c.t.Helper()
	stats, violations := checker.Check(c.run())
	require.Empty(c.t, violations, "%v", violations)
	require.Positive(c.t, stats.Checkpoints)
	return stats
}

// await waits until condition is true. It fails if a member exits unexpectedly.
func (c *processGroup) await(what string, condition func() bool) {
	c.t.Helper()
	exited := func() string {
		for name, process := range c.members {
			if !c.leaving[name] && hasExited(process) {
				return name + " exited"
			}
		}
		return ""
	}
	c.observations.await(c.t, what, condition, exited, func() string { return fmt.Sprintf("shares: %v", c.shares()) })
}

// shares returns the number of partitions of each owner. The caller must hold the mutex, as conditions do.
func (c *processGroup) shares() map[string]int {
	shares := make(map[string]int)
	for _, owner := range c.owner {
		if owner != "" {
			shares[owner]++
		}
	}
	return shares
}

// awaitShared waits until the members own and handle all partitions, in shares that differ by at most one.
func (c *processGroup) awaitShared(names ...string) {
	c.t.Helper()
	c.await(fmt.Sprintf("%v share the partitions", names), func() bool {
		shares, total := c.shares(), 0
		for _, name := range names {
			if shares[name] < c.config.Partitions/len(names) {
				return false
			}
			total += shares[name]
		}
		return total == c.config.Partitions && len(shares) == len(names) && maps.Equal(c.owner, c.handler)
	})
	if c.config.Stream.Every > 0 {
		c.awaitHandled()
	}
}

// awaitHandled waits until each partition's owner has handled another event.
func (c *processGroup) awaitHandled() {
	c.t.Helper()
	since := member.Now()
	c.await("every partition is handled", func() bool {
		handled := 0
		for partition, owner := range c.owner {
			if slices.ContainsFunc(recent(c.reports[owner]), func(r member.Report) bool {
				return r.Partition == partition && r.Kind == member.Handled && r.Began > since
			}) {
				handled++
			}
		}
		return handled == c.config.Partitions
	})
}

// recent returns the end of a member's reports, which shows whether it is working.
func recent(reports []member.Report) []member.Report {
	const n = 500
	return reports[max(0, len(reports)-n):]
}

// held returns the partitions that a member owns.
func (c *processGroup) held(name string) (partitions []string) {
	c.update(func() {
		for partition, owner := range c.owner {
			if owner == name {
				partitions = append(partitions, partition)
			}
		}
	})
	return partitions
}

// awaitReassigned waits until other members own all former partitions of a member, and returns when the last one got
// its new owner.
func (c *processGroup) awaitReassigned(from string, held []string) (last time.Duration) {
	c.t.Helper()
	require.NotEmpty(c.t, held)
	c.await(fmt.Sprintf("others own the partitions of %s", from), func() bool {
		last = 0
		for _, partition := range held {
			if owner := c.owner[partition]; owner == from || owner == "" {
				return false
			}
			last = max(last, c.since[partition])
		}
		return true
	})
	return last
}

// handoverTime returns the time between the return of a stopped member's last handler and the start of the last handler
// for its partitions.
func (c *processGroup) handoverTime(left string, held []string) testkit.Interval {
	c.t.Helper()
	c.await(fmt.Sprintf("others handle the partitions of %s", left), func() bool {
		return !slices.ContainsFunc(held, func(partition string) bool { return c.handler[partition] == left })
	})
	var returned, started time.Duration
	c.update(func() {
		for name, reports := range c.reports {
			for _, r := range reports {
				switch {
				case name == left && r.Kind == member.Returned:
					returned = max(returned, r.At)
				case name != left && r.Kind == member.Started && slices.Contains(held, r.Partition):
					started = max(started, r.At)
				}
			}
		}
	})
	return intervalBetween(returned, started)
}

// intervalBetween converts two readings of [member.Now].
func intervalBetween(from, to time.Duration) testkit.Interval {
	return testkit.Interval{Start: time.Now().Add(from - member.Now()), Length: to - from}
}
