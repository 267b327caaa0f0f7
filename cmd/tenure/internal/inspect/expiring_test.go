package inspect

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/record"
)

// reading is how a group reads a partition that gets 100 events a minute, and keeps them for six hours.
type reading struct {
	speed   int64 // events per minute
	every   int64 // events between two checkpoints
	isNew   bool  // it starts at the oldest event
	restsOf int64 // if not 0, it runs for only one of that many hours
}

// isEverExpiring plays 30 hours. The hub drops events at an interval of that many minutes.
func (r reading) isEverExpiring(interval int64) bool {
	const hour = 60
	endAt := func(minute int64) int64 { return 100 * (minute + 24*hour) }

	position := endAt(0)
	if r.isNew {
		position = endAt(-6 * hour)
	}

	var h History
	var handled int64
	checkpoint := position

	for minute := range int64(30 * hour) {
		retained := Retention{Dropped: endAt(minute - minute%interval - 6*hour), Last: endAt(minute)}
		s := groups.NewSnapshot(tenure.NewGroup("orders", "billing"), minute)

		if r.restsOf == 0 || minute/hour%r.restsOf == 0 {
			s.Ownerships.Put("0", tenure.Ownership{OwnerID: "a"})
			from := max(position, retained.Dropped)
			position = min(from+r.speed, retained.Last)
			handled += position - from
		}

		if handled >= r.every {
			checkpoint = position
			handled = 0
		}

		now := time.Unix(60*minute, 0)
		s.Checkpoints.Put("0", tenure.Checkpoint{PartitionID: "0", Position: tenure.At(checkpoint)})
		h.Add(s, now)
		h.AddRetention(map[string]Retention{"0": retained}, now)

		if h.Observe(nil, now).Summary.Expiring > 0 {
			return true
		}
	}

	return false
}

func TestExpiring_OnlyIfGroupKeepsLosingEvents(t *testing.T) {
	t.Parallel()

	for name, test := range map[string]struct {
		reading reading
		want    bool
	}{
		"handles a quarter":                   {reading{speed: 25}, true},
		"and checkpoints by count":            {reading{speed: 25, every: 1000}, true},
		"is new, and a little too slow":       {reading{speed: 90, isNew: true}, true},
		"runs less often than the retention":  {reading{speed: 2000, restsOf: 24}, true},
		"runs more often":                     {reading{speed: 2000, restsOf: 4}, false},
		"is new, and a little faster":         {reading{speed: 120, isNew: true}, false},
		"is new, and checkpoints by count":    {reading{speed: 200, every: 1000, isNew: true}, false},
		"keeps up, but checkpoints after 9 h": {reading{speed: 200, every: 54_000}, false},
	} {
		assert.Equal(t, test.want, test.reading.isEverExpiring(1), "%s, with steady deletions", name)
		assert.Equal(t, test.want, test.reading.isEverExpiring(60), "%s, with hourly deletions", name)
	}
}

func TestExpiring_MakesRateOfGroupUnknown(t *testing.T) {
	t.Parallel()
	var h History
	var v *View

	// For 12 minutes, partition 0 advances but keeps being overtaken. Partition 1 is idle.
	for second := range int64(12 * 60) {
		s := groups.NewSnapshot(tenure.NewGroup("orders", "billing"), second)
		s.Checkpoints.Put("0", tenure.Checkpoint{PartitionID: "0", Position: tenure.At(second)})
		s.Checkpoints.Put("1", tenure.Checkpoint{PartitionID: "1", Position: tenure.At(7)})

		now := time.Unix(second, 0)
		h.Add(s, now)
		h.AddRetention(map[string]Retention{"0": {Dropped: 4 * second, Last: 4*second + 100}}, now)
		v = h.Observe(nil, now)
	}

	// The sum of the other partitions would say that the fleet has stopped.
	assert.Equal(t, 1, v.Summary.Expiring)
	assert.InDelta(t, UnknownRate, v.Rate, 0)
}

// firstExpiring plays ten hours of a hub that gets an event a minute, and has events 1001 to 1360 at first. It drops
// events at an interval of that many minutes. The result is the minute in which partition 0 is first expiring, or -1.
func firstExpiring(interval int64, fill func(s *groups.Snapshot, minute int64)) int64 {
	var h History
	for minute := range int64(600) {
		s := groups.NewSnapshot(tenure.NewGroup("orders", "billing"), minute)
		fill(s, minute)

		now := time.Unix(60*minute, 0)
		h.Add(s, now)
		h.AddRetention(map[string]Retention{"0": {Dropped: 1000 + minute - minute%interval, Last: 1360 + minute}}, now)

		if h.Observe(nil, now).Summary.Expiring > 0 {
			return minute
		}
	}

	return -1
}

func TestExpiring_StandingCheckpointNeedsLastingStop(t *testing.T) {
	t.Parallel()
	exits := func(s *groups.Snapshot) { s.Ownerships.Delete("0") }
	reports := func(f groups.Failure) func(*groups.Snapshot) {
		f.OwnerID = "a"
		return func(s *groups.Snapshot) { s.Failures["0"] = f }
	}

	for name, test := range map[string]struct {
		fault func(*groups.Snapshot)
		every int64 // minutes; an hourly fault coincides with the hourly deletions
		want  bool
	}{
		"keeps failing":       {reports(groups.Failure{Count: 1}), 1, true},
		"keeps delaying":      {reports(groups.Failure{RetryAt: time.Unix(1, 0)}), 1, true},
		"keeps crashing":      {exits, 2, true},
		"is reported as slow": {reports(groups.Failure{Seconds: 3600}), 1, false},
		"fails once an hour":  {reports(groups.Failure{Count: 1}), 60, false},
		"restarts each hour":  {exits, 60, false},
	} {
		fill := func(s *groups.Snapshot, minute int64) {
			s.Ownerships.Put("0", tenure.Ownership{OwnerID: "a"})
			s.Checkpoints.Put("0", tenure.Checkpoint{PartitionID: "0", Position: tenure.At(1000)})
			if minute%test.every == 0 {
				test.fault(s)
			}
		}

		assert.Equal(t, test.want, firstExpiring(1, fill) >= 0, "%s, with steady deletions", name)
		assert.Equal(t, test.want, firstExpiring(60, fill) >= 0, "%s, with hourly deletions", name)
	}
}

func resetTo(at tenure.Position) tenure.Checkpoint {
	return tenure.Checkpoint{PartitionID: "0", Position: at, State: tenure.CheckpointState{Reset: true}}
}

func TestExpiring_AfterResetWithoutFleet(t *testing.T) {
	t.Parallel()
	paused := map[string]groups.Control{"0": {}}

	// The first event that arrives after the reset expires in minute 361.
	for name, test := range map[string]struct {
		to     tenure.Position
		pauses map[string]groups.Control
		minute int64
	}{
		"latest":           {tenure.At(1360), nil, 371},
		"retained":         {tenure.At(1100), nil, 111},
		"earliest":         {record.BeforeFirst(), nil, 371},
		"earliest, paused": {record.BeforeFirst(), paused, 371},
		"expired":          {tenure.At(5), nil, 371},
		"expired, paused":  {tenure.At(5), paused, 11},
	} {
		assert.Equal(t, test.minute, firstExpiring(1, func(s *groups.Snapshot, _ int64) {
			s.Checkpoints.Put("0", resetTo(test.to))
			s.Controls.Paused = test.pauses
		}), name)
	}
}

func TestExpiring_NotAtFirstCheckpointAfterReset(t *testing.T) {
	t.Parallel()

	// A client starts near the oldest event and gains on the hub, but stores no checkpoint for half an hour.
	assert.Negative(t, firstExpiring(1, func(s *groups.Snapshot, minute int64) {
		s.Ownerships.Put("0", tenure.Ownership{OwnerID: "a"})
		s.Checkpoints.Put("0", resetTo(tenure.At(1005)))
		if minute >= 30 {
			s.Checkpoints.Put("0", tenure.Checkpoint{PartitionID: "0", Position: tenure.At(1005 + minute*3/2)})
		}
	}))
}

// A gateway has stored its start, and the fleet has died. As after a reset, only later events count.
func TestExpiring_AfterStartAtEarliestWithoutFleet(t *testing.T) {
	t.Parallel()

	assert.EqualValues(t, 371, firstExpiring(1, func(s *groups.Snapshot, _ int64) {
		s.Checkpoints.Put("0", tenure.Checkpoint{PartitionID: "0", Position: record.BeforeFirst()})
	}))
}

// withExits describes a client whose checkpoint stands still, and that is down in some minutes.
func withExits(isDown func(minute int64) bool) func(*groups.Snapshot, int64) {
	return func(s *groups.Snapshot, minute int64) {
		s.Checkpoints.Put("0", tenure.Checkpoint{PartitionID: "0", Position: tenure.At(1000)})
		if !isDown(minute) {
			s.Ownerships.Put("0", tenure.Ownership{OwnerID: "a"})
		}
	}
}

func TestExpiring_InSlowCrashLoop(t *testing.T) {
	t.Parallel()

	// A pod runs out of memory after three minutes, and Kubernetes restarts it five minutes later.
	backsOff := withExits(func(minute int64) bool { return minute%8 >= 3 })
	assert.EqualValues(t, 63, firstExpiring(1, backsOff))
	assert.EqualValues(t, 120, firstExpiring(60, backsOff))

	// Another lasts for 20 minutes, and is restarted promptly. It is running whenever an hourly deletion happens.
	restarts := withExits(func(minute int64) bool { return minute%20 == 19 })
	assert.EqualValues(t, 79, firstExpiring(1, restarts))
	assert.EqualValues(t, 120, firstExpiring(60, restarts))
}

func TestExpiring_NotAfterDeployAndRollback(t *testing.T) {
	t.Parallel()

	// A healthy client is down for three minutes, and again a quarter of an hour later.
	assert.Negative(t, firstExpiring(1, withExits(func(minute int64) bool {
		return (minute >= 100 && minute < 103) || (minute >= 115 && minute < 118)
	})))

	// Another is deployed three times within an hour.
	assert.Negative(t, firstExpiring(1, withExits(func(minute int64) bool {
		return minute == 100 || minute == 125 || minute == 150
	})))
}

func TestExpiring_NotAfterMaintenance(t *testing.T) {
	t.Parallel()

	// A healthy client is down for 70 minutes. Its hub drops events every two hours, next 20 minutes after the restart.
	assert.Negative(t, firstExpiring(120, withExits(func(minute int64) bool { return minute >= 150 && minute < 220 })))

	// Another is down for 35 minutes, and is restarted once more.
	assert.Negative(t, firstExpiring(120, withExits(func(minute int64) bool {
		return (minute >= 160 && minute < 195) || minute == 220
	})))
}

func TestExpiring_NotAfterMaintenanceAndRestarts(t *testing.T) {
	t.Parallel()

	// A healthy client is down for an hour. A deploy and its rollback follow, and then its hub drops events.
	assert.Negative(t, firstExpiring(120, withExits(func(minute int64) bool {
		return (minute >= 150 && minute < 210) || minute == 215 || minute == 220
	})))

	// Another is restarted before the maintenance, and after it.
	assert.Negative(t, firstExpiring(120, withExits(func(minute int64) bool {
		return minute == 145 || (minute >= 150 && minute < 210) || minute == 220
	})))
}

func TestExpiring_InCrashLoopWithLongOutages(t *testing.T) {
	t.Parallel()

	// A client is down for 15 of every 20 minutes, but is running whenever an hourly deletion happens.
	assert.EqualValues(t, 120, firstExpiring(60, withExits(func(minute int64) bool { return (minute+3)%20 >= 5 })))
}

func TestExpiring_InCrashLoopLongAfterMaintenance(t *testing.T) {
	t.Parallel()

	// A maintenance of 100 minutes does not excuse the crash loop that begins an hour after it.
	assert.EqualValues(t, 240, firstExpiring(120, withExits(func(minute int64) bool {
		return minute < 100 || (minute >= 160 && minute%8 >= 3)
	})))
}
