package groups

import (
	"errors"
	"math"
	"time"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/record"
)

// ControlStuckAfter is the kind of [Controls].StuckAfter, which has no names.
const ControlStuckAfter = "stuck-after"

// NeverStuck is the value of [Controls].StuckAfter for a group that must not page.
const NeverStuck time.Duration = math.MaxInt64

// The range of all other limits. Lags are measured only every 30 s.
const (
	MinStuckAfter = time.Minute
	MaxStuckAfter = 366 * 24 * time.Hour
)

// stuckAfter is the record of [Controls].StuckAfter. Exactly one field is set.
//
// The limit is a record, so that all observers follow it, even while the group has no members. In an alerting rule, it
// would not reach the screens. A flag of the monitor would restart all its clocks with each change. And a field of the
// member's record would not serve SDK clients, which have no such record.
type stuckAfter struct {
	Seconds int32 `json:"seconds,omitzero"`
	Never   bool  `json:"never,omitzero"`
}

// EncodeStuckAfter encodes a limit that is within the range, or [NeverStuck].
func EncodeStuckAfter(limit time.Duration) []byte {
	if limit == NeverStuck {
		return record.Encode(stuckAfter{Never: true})
	}

	return record.Encode(stuckAfter{Seconds: int32(limit.Seconds())})
}

func decodeStuckAfter(value []byte) (time.Duration, error) {
	stored, err := record.Decode[stuckAfter](value)
	limit := time.Duration(stored.Seconds) * time.Second

	switch {
	case err != nil:
		return 0, err
	case stored.Never && limit == 0:
		return NeverStuck, nil
	case stored.Never, limit < MinStuckAfter:
		return 0, &tenure.RecordError{Field: "seconds", Value: string(value), Err: errors.New(`want 60 or more, or "never"`)}
	}

	return limit, nil
}
