package record

import (
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
)

// ControlProgram is the kind of control that shows that a program other than "tenure consume" uses the group. A fleet
// that is scaled to zero, crashing, or between two nightly runs has no other record that would tell.
const ControlProgram = "program"

// Program is the value of [ControlProgram].
type Program struct {
	// Name describes the first such program. It is informational.
	Name string `json:"name"`
}

// MarkProgram returns the operation that puts [ControlProgram], unless the group has it.
func (k Keys) MarkProgram(group tenure.Group, name string) clientv3.Op {
	key := k.Control(group, ControlProgram)
	isMissing := clientv3.Compare(clientv3.ModRevision(key), "=", 0)
	put := clientv3.OpPut(key, string(Encode(Program{Name: name})))

	return clientv3.OpTxn([]clientv3.Cmp{isMissing}, []clientv3.Op{put}, nil)
}
