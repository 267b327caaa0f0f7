package record

import (
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
)

// ControlLost is the kind of control that states that etcd has lost the group's earlier records, and that a process
// which knew them has paused the group. It keeps later processes from doing that again.
const ControlLost = "lost"

// Loss is the value of [ControlLost].
type Loss struct {
	// Revision is the highest one that the process had seen before the loss. Fencing tokens up to it may have been used.
	Revision int64 `json:"revision"`

	// Provisional means that the process knew of no checkpoint. A process that does still pauses the group.
	Provisional bool `json:"provisional,omitzero"`

	// NoticedAt is informational.
	NoticedAt time.Time `json:"noticed_at,omitzero"`
}

// lossPause is the part of a pause that concerns a loss. Package groups has the whole record.
type lossPause struct {
	Reason string `json:"reason"`
	Failed bool   `json:"failed"`
	Lost   bool   `json:"lost"`
}

// EncodeLossPause returns the pause of a partition whose checkpoint etcd has lost.
func EncodeLossPause() string {
	return string(Encode(lossPause{
		Reason: "etcd has lost its data, and no process has put this partition's checkpoint back: " +
			"see docs/runbooks/etcd-lost.md",
		Failed: true,
		Lost:   true,
	}))
}

// IsLossPause reports whether a pause was set because etcd has lost the partition's checkpoint. value may be nil.
func IsLossPause(value []byte) bool {
	if value == nil {
		return false
	}

	// A corrupt pause counts as an operator's.
	pause, _ := Decode[lossPause](value)

	return pause.Lost
}

// AnyCheckpoint returns an operation that reads the key of one checkpoint. A group without any has no position to lose.
//
// etcd still counts the others, in 30 ms for 100,000, so do not repeat it once it has found one.
func (k Keys) AnyCheckpoint(group tenure.Group) clientv3.Op {
	prefix := k.Key(group, KindCheckpoint, "")
	return clientv3.OpGet(prefix, clientv3.WithPrefix(), clientv3.WithLimit(1), clientv3.WithKeysOnly())
}
