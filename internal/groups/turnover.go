package groups

import (
	"context"

	"github.com/tenure-go/tenure/internal/record"
)

// Turnover is the history of joins and leaves that a planner passes on to its successors, because a rollout replaces
// the planner too. Its fields are revisions, which each planner dates with its own [Timeline].
type Turnover struct {
	// Established identifies the members that have run for a while: those whose records were created up to this
	// revision.
	Established int64 `json:"established"`

	// Replaced is when a member was last replaced by a newer one. It is 0 if a young member has left since.
	Replaced int64 `json:"replaced"`
}

func decodeTurnover(value []byte) (Turnover, error) {
	return record.DecodeWith[Turnover]("established", value)
}

func (p *Planner) turnoverKey() string {
	return p.store.Keys.Key(p.group, record.KindTurnover, plannerName)
}

// Turnover reads the group's turnover. It is zero if the record is missing or corrupt, or was copied from an etcd with
// higher revisions.
//
// Errors: [tenure.ErrClosed]; ctx's error; [tenure.ErrPermissionDenied].
func (p *Planner) Turnover(ctx context.Context) (Turnover, error) {
	found, err := p.store.Txn.Record(ctx, p.turnoverKey())
	if err != nil {
		return Turnover{}, err
	}

	// A record can only name revisions from before it was written. Any others are from another etcd, and would make all
	// members look established.
	if t, err := decodeTurnover(found.GetValue()); err == nil && max(t.Established, t.Replaced) < found.ModRevision {
		return t, nil
	}

	return Turnover{}, nil
}
