package record

import (
	"fmt"
	"strconv"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/seqset"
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
	p.Text("Ledger", c.Ledger)

	if _, _, ok := seqset.Decode(c.Ahead, NullableNumber(c.Position)); !ok {
		p.Add("Ahead", c.Ahead, "a list as in a stored checkpoint, or none")
	}

	p.Text("Retries", c.Retries)
	if _, ok := DecodeRetries(c.Retries); !ok {
		p.Add("Retries", c.Retries, "a list as in a stored checkpoint, or none")
	}

	if c.Arrivals != nil && *c.Arrivals < 0 {
		p.Add("Arrivals", strconv.FormatInt(*c.Arrivals, 10), "0 or more, or nil")
	}

	if mayBeTooLarge(c.Group, c.PartitionID, c.OwnerID, generation, c.Ahead, c.Ledger, c.Retries, offset) {
		checkSize(p, k.Key(c.Group, KindCheckpoint, c.PartitionID), EncodeCheckpoint(c, ""))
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
