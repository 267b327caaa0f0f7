package upgrade

import (
	"maps"
	"strconv"

	"github.com/tenure-go/tenure/integration/upgrade/internal/program"
)

// eachEventOnce returns a count of 1 for each event of a stream whose partitions have the given length.
func eachEventOnce(length int) map[program.Item]int {
	counts := make(map[program.Item]int)
	for _, partition := range program.Partitions {
		for n := range int64(length) {
			counts[program.Item{Partition: partition, Number: n}] = 1
		}
	}

	return counts
}

// eachStepOnce returns a count of 1 for each step of the parts from first up to, but not including, end.
func eachStepOnce(first, end int) map[program.Item]int {
	counts := make(map[program.Item]int)
	for n := first; n < end; n++ {
		for step := range int64(program.Steps) {
			counts[program.Item{Partition: program.Part(n), Number: step}] = 1
		}
	}

	return counts
}

// deleteKeyOf deletes an event, and the others with its key. They wait for it if it is the first.
func deleteKeyOf(events map[program.Item]int, first program.Item) {
	maps.DeleteFunc(events, func(event program.Item, _ int) bool {
		return event.Partition == first.Partition && event.Number%program.Keys == first.Number
	})
}

// openGate lets a number of the job's parts go beyond their first step.
func (f *fleet) openGate(parts int) {
	f.t.Helper()
	f.replaceFile("gate", strconv.Itoa(parts))
}

// startGatedJob starts a member of a job whose parts wait for the gate.
func (f *fleet) startGatedJob(v *version, parts int, flags ...string) *process {
	f.t.Helper()
	return f.start(v, "job", append(flags, "-count", strconv.Itoa(parts), "-gate", f.path("gate"))...)
}
