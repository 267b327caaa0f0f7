package serve

import (
	"math/rand/v2"
	"slices"

	"github.com/tenure-go/tenure"
)

// offer lists the partitions that the client should take as already its own. The Go and Python SDKs renew everything
// that is listed as theirs, so they claim all of these in one round instead of one per round. Nothing is written until
// they do, and each claim still compares the record's etag.
//
// Up to the client's share, it offers unowned partitions, and then some from SDK clients that own at least two more.
// Other gateways choose at the same time, and a lost claim costs a round. So the unowned partitions are divided among
// the owners in the order of their IDs, and the others are chosen at random.
func (l *listing) offer() {
	if l.owner == "" {
		return
	}
	owned := l.byOwner()
	count := len(owned[l.owner])
	delete(owned, l.owner)
	share := l.maxShare(len(owned) + 1)
	unowned := slices.DeleteFunc(slices.Clone(l.ids), func(id string) bool {
		return l.entries[id] != nil && l.entries[id].OwnerID != ""
	})
	first := 0
	for owner, entries := range owned {
		if owner < l.owner {
			first += max(share-len(entries), 0)
		}
	}
	for i := 0; i < len(unowned) && count < share; i++ {
		id := unowned[(first+i)%len(unowned)]
		if l.entries[id] == nil {
			l.entries[id] = &entry{Ownership: tenure.Ownership{PartitionID: id}}
		}
		l.entries[id].OwnerID = l.owner
		count++
	}
	for {
		var richest string
		for owner, entries := range owned {
			if len(entries) > len(owned[richest]) && slices.ContainsFunc(entries, isOfProcessor) {
				richest = owner
			}
		}
		entries := owned[richest]
		if count >= share || len(entries) < count+2 {
			return
		}
		if i := rand.IntN(len(entries)); isOfProcessor(entries[i]) {
			entries[i].OwnerID, owned[richest] = l.owner, slices.Delete(slices.Clone(entries), i, i+1)
			count++
		}
	}
}

func isOfProcessor(e *entry) bool { return e.Processor }

// hideUnclaimable lists partitions that the client cannot claim as owned, because the greedy strategies of Java and
// .NET would retry them in a tight loop. Each goes to the SDK client with the fewest partitions, or to fallback if
// there is none. An invented owner would reduce everyone's share, and leave other partitions unread.
func (l *listing) hideUnclaimable(ids []string, fallback string) {
	counts := make(map[string]int)
	for _, e := range l.entries {
		if e.OwnerID != "" && e.Processor {
			counts[e.OwnerID]++
		}
	}
	if len(counts) == 0 {
		counts[fallback] = 0
	}
	for _, id := range ids {
		var poorest string
		for owner, count := range counts {
			if poorest == "" || count < counts[poorest] || count == counts[poorest] && owner < poorest {
				poorest = owner
			}
		}
		counts[poorest]++
		l.entries[id] = &entry{Ownership: tenure.Ownership{PartitionID: id, OwnerID: poorest}}
	}
}
