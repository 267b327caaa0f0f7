package record

import (
	"fmt"
	"strconv"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/record/ledger"
	"github.com/tenure-go/tenure/internal/record/seqset"
	"github.com/tenure-go/tenure/internal/validate"
)

// MaxBytes is the maximum size of a record's key and value together. etcd accepts requests of 1.5 MiB by default, and a
// request contains several records.
const MaxBytes = 256 << 10

// CheckCheckpoint rejects checkpoints that cannot be stored. It does not check that there is a position.
func (k Keys) CheckCheckpoint(p *validate.Problems, c tenure.Checkpoint) {
	p.Name("PartitionID", c.PartitionID)
	p.Text("OwnerID", c.OwnerID)

	offset := c.Position.Offset()
	generation := c.Position.Generation()
	p.Text("Offset", offset)
	p.Text("Generation", generation)

	state := c.State
	checkState(p, state, c.Position)

	texts := []string{c.PartitionID, c.OwnerID, generation, offset, state.Ahead, state.Retries, state.Ledger, state.Forget}
	if mayBeTooLarge(c.Group, texts...) {
		checkSize(p, k.Key(c.Group, KindCheckpoint, c.PartitionID), EncodeCheckpoint(c, ""))
	}
}

func checkState(p *validate.Problems, state tenure.CheckpointState, at tenure.Position) {
	if _, _, ok := seqset.Decode(state.Ahead, NullableNumber(at)); !ok {
		p.Add("State.Ahead", state.Ahead, "a list as in a stored checkpoint, or none")
	}

	p.Text("State.Retries", state.Retries)
	if _, ok := DecodeRetries(state.Retries); !ok {
		p.Add("State.Retries", state.Retries, "a list as in a stored checkpoint, or none")
	}

	if state.Skips < 0 {
		p.Add("State.Skips", strconv.Itoa(state.Skips), "0 or more")
	}

	if state.SkipLimit < 0 {
		p.Add("State.SkipLimit", strconv.Itoa(state.SkipLimit), "0 or more")
	}

	p.Text("State.Ledger", state.Ledger)
	p.Text("State.Forget", state.Forget)
	if _, ok := ledger.DecodeForget(state.Forget); !ok {
		p.Add("State.Forget", state.Forget, "a request as in a stored checkpoint, or none")
	}

	if state.Arrivals != nil && *state.Arrivals < 0 {
		p.Add("State.Arrivals", strconv.FormatInt(*state.Arrivals, 10), "0 or more, or nil")
	}
}

// CheckOwnership rejects ownerships that cannot be stored. An empty owner ID relinquishes the partition, and is valid.
func (k Keys) CheckOwnership(p *validate.Problems, o tenure.Ownership) {
	if mayBeTooLarge(o.Group, o.PartitionID, o.OwnerID, o.PreviousOwner, o.Reason, o.Address, o.Host) {
		checkSize(p, k.Key(o.Group, KindOwnership, o.PartitionID), EncodeOwnership(o, ""))
	}
}

// mayBeTooLarge reports whether a record with these strings could exceed MaxBytes, and so must be encoded to check its
// size. Escaping makes a string up to six times as long.
func mayBeTooLarge(g tenure.Group, texts ...string) bool {
	length := len(g.Namespace) + len(g.Stream) + len(g.Name)
	for _, text := range texts {
		length += len(text)
	}

	return length > MaxBytes/8
}

// checkSize rejects records that are too large. It ignores the few bytes that the store adds.
func checkSize(p *validate.Problems, key string, value []byte) {
	if size := len(key) + len(value); size > MaxBytes {
		p.Add("PartitionID", key, fmt.Sprintf("key and value of at most %d bytes together, not %d", MaxBytes, size))
	}
}
