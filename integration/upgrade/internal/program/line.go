package program

import (
	"fmt"
	"os"

	"github.com/tenure-go/tenure/etcdstore/etcdenv"
)

// Line is a line of the program's output.
type Line struct {
	Owner     string
	Action    Action
	Partition string
	Number    int64 // a position, an event, a step or a fencing token
	Attempt   int   // 0 unless the handler is a consumer's or a job's
}

// Action is what a handler does.
type Action string

// The actions.
const (
	Starts  Action = "starts"  // a tenant's handler at a position, or a lock's with a fencing token
	Stops   Action = "stops"   // the same handler
	Handles Action = "handles" // an event or a step
	Fails   Action = "fails"   // at an event or a step
	Waits   Action = "waits"   // for the gate, before a step
)

// ParseLine is the inverse of [Line.String].
func ParseLine(text string) (l Line, err error) {
	_, err = fmt.Sscan(text, &l.Owner, &l.Action, &l.Partition, &l.Number, &l.Attempt)
	return l, err
}

func (l Line) String() string {
	return fmt.Sprintf("%s %s %s %d %d", l.Owner, l.Action, l.Partition, l.Number, l.Attempt)
}

// say prints a line with a single write, so that several processes can append to one file.
func (p *program) say(action Action, partition string, number int64, attempt int) {
	owner := etcdenv.SettingsOf(p.etcd).OwnerID
	line := Line{Owner: owner, Action: action, Partition: partition, Number: number, Attempt: attempt}

	if _, err := fmt.Fprintln(os.Stdout, line); err != nil {
		panic(err)
	}
}
