package record

import (
	"strconv"

	"github.com/tenure-go/tenure"
)

// DescribeReset describes how an operator reset a partition and took it from its owner, or returns "" if there was no
// reset. before and after are the checkpoints around the loss, and are zero if there was none.
func DescribeReset(owner string, before, after tenure.Checkpoint) string {
	wasDeleted := before.PartitionID != "" && after.PartitionID == ""

	// The owner's release may change the checkpoint too, but under the owner's ID. And a checkpoint under another ID that
	// has not changed was left by an earlier owner.
	isByOther := after.OwnerID != "" && after.OwnerID != owner
	hasChanged := !after.LastModifiedTime.Equal(before.LastModifiedTime)

	switch {
	case wasDeleted:
		return "an operator has reset it: its checkpoint was deleted"
	case isByOther && hasChanged:
		return "an operator has reset it: " + after.OwnerID + " " + SetTo(after)
	}

	return ""
}

// SetTo describes the position to which an operator set a checkpoint.
func SetTo(c tenure.Checkpoint) string {
	switch {
	case !c.Position.HasSequenceNumber():
		return "set its checkpoint"
	case c.Position.SequenceNumber() < 0:
		return "set its checkpoint to earliest"
	}

	return "set its checkpoint to sequence:" + strconv.FormatInt(c.Position.SequenceNumber(), 10)
}
