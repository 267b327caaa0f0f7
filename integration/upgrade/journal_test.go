package upgrade

import (
	"bytes"
	"io"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/upgrade/internal/program"
)

// The actions that tests add to a journal.
const (
	resets  program.Action = "resets"  // an operator sets a tenant's position
	crashes program.Action = "crashes" // a handler's process dies, after its position was stored
)

// journal is what the handlers of a group have done. All processes append to one file, so the order of its lines is
// that of the events, and no clocks are compared.
//
// The journal fails the test if two handlers of a partition run at once, or if a tenant does not start at its
// predecessor's position.
type journal struct {
	t    *testing.T
	file *os.File
	read int64 // bytes

	lines      []program.Line
	ownerOf    map[string]string // by partition, while its handler runs
	positionOf map[string]int64  // by tenant: where its next handler must start
}

func newJournal(t *testing.T, path string) *journal {
	t.Helper()

	file, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR|os.O_APPEND, 0o600)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, file.Close()) })

	return &journal{t: t, file: file, ownerOf: make(map[string]string), positionOf: make(map[string]int64)}
}

// add appends whole lines.
func (j *journal) add(text string) {
	j.t.Helper()

	_, err := j.file.WriteString(text)
	require.NoError(j.t, err)
	j.catchUp()
}

// noteReset announces that an operator is about to set a tenant's position.
func (j *journal) noteReset(tenant string, position int64) {
	j.t.Helper()
	j.add(program.Line{Owner: "operator", Action: resets, Partition: tenant, Number: position}.String() + "\n")
}

// noteCrash ends all running handlers.
func (j *journal) noteCrash() {
	j.t.Helper()

	var text strings.Builder
	for partition, owner := range j.ownerOf {
		text.WriteString(program.Line{Owner: owner, Action: crashes, Partition: partition}.String() + "\n")
	}

	j.add(text.String())
}

// catchUp reads and checks the new lines.
func (j *journal) catchUp() {
	j.t.Helper()

	const unlimited = 1 << 40
	text, err := io.ReadAll(io.NewSectionReader(j.file, j.read, unlimited))
	require.NoError(j.t, err)

	// The last line may be incomplete.
	text = text[:bytes.LastIndexByte(text, '\n')+1]
	j.read += int64(len(text))

	for one := range strings.Lines(string(text)) {
		line, err := program.ParseLine(one)
		require.NoError(j.t, err, one)

		j.apply(line)
	}
}

func (j *journal) apply(line program.Line) {
	j.t.Helper()
	j.lines = append(j.lines, line)

	switch line.Action {
	case program.Starts:
		require.Empty(j.t, j.ownerOf[line.Partition], "%q, but the partition has another handler", line)
		j.ownerOf[line.Partition] = line.Owner

		if line.Partition != program.LockPartition {
			require.Equal(j.t, j.position(line.Partition), line.Number, "%q, which is the wrong position", line)
			j.positionOf[line.Partition] = line.Number + 1
		}
	case program.Stops, crashes:
		delete(j.ownerOf, line.Partition)
	case resets:
		j.positionOf[line.Partition] = line.Number
	default:
		// The tests of consumers and jobs check the other lines.
	}
}

// position returns where the next handler of a tenant must start.
func (j *journal) position(tenant string) int64 {
	if position, found := j.positionOf[tenant]; found {
		return position
	}

	return program.NoPosition
}

// shares returns the number of running handlers by owner.
func (j *journal) shares() map[string]int {
	shares := make(map[string]int)
	for _, owner := range j.ownerOf {
		shares[owner]++
	}

	return shares
}

// with returns the lines with an action.
func (j *journal) with(action program.Action) []program.Line {
	return slices.DeleteFunc(slices.Clone(j.lines), func(line program.Line) bool { return line.Action != action })
}

// handled returns how often each event or step was handled.
func (j *journal) handled() map[program.Item]int {
	counts := make(map[program.Item]int)
	for _, line := range j.with(program.Handles) {
		counts[itemOf(line)]++
	}

	return counts
}

// hasHandled reports whether each of the items was handled.
func (j *journal) hasHandled(items map[program.Item]int) bool {
	handled := j.handled()
	for item := range items {
		if handled[item] == 0 {
			return false
		}
	}

	return true
}

// lastAttempt returns the number of the last attempt with an action at an event or step, or 0 if there was none.
func (j *journal) lastAttempt(action program.Action, item program.Item) int {
	for _, line := range slices.Backward(j.lines) {
		if line.Action == action && itemOf(line) == item {
			return line.Attempt
		}
	}

	return 0
}

func (j *journal) String() string {
	var text strings.Builder
	for _, line := range j.lines {
		text.WriteString(line.String() + "\n")
	}

	return text.String()
}

func itemOf(line program.Line) program.Item {
	return program.Item{Partition: line.Partition, Number: line.Number}
}
