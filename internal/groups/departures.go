package groups

import "slices"

// MaxDepartures limits [Snapshot].Gone. Default owner IDs are new with each process, so a long-lived reader would
// otherwise keep a record for every restart in the fleet.
const MaxDepartures = 1024

// Departures maintains [Snapshot].Gone.
type Departures struct {
	Records map[string]MemberRecord
	order   []string // owner IDs, the latest departure last
}

// Add notes that a member has left, and forgets the earliest departure if there are too many.
func (d *Departures) Add(ownerID string, m MemberRecord) {
	d.Records[ownerID] = m
	d.order = append(slices.DeleteFunc(d.order, func(id string) bool { return id == ownerID }), ownerID)

	if len(d.order) > MaxDepartures {
		delete(d.Records, d.order[0])
		d.order = d.order[1:]
	}
}
