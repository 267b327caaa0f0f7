package serve

import (
	"maps"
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
	// A listing does not say who asks, so there must be no doubt about the owner ID.
	if len(l.own) != 1 {
		return
	}

	client := slices.Collect(maps.Keys(l.own))[0]

	others := l.byOwner()
	count := len(others[client])
	delete(others, client)
	share := l.maxShare(len(others) + 1)

	// If the Processor has stopped and a health check keeps listing, the offers expire with its ownerships.
	give := func(id string) {
		if l.entries[id] == nil {
			l.entries[id] = &tenure.Ownership{PartitionID: id}
		}

		l.entries[id].OwnerID = client
		l.entries[id].LastModifiedTime = l.own[client]
		count++
	}

	unowned := slices.DeleteFunc(slices.Clone(l.ids), func(id string) bool {
		return l.entries[id] != nil && l.entries[id].OwnerID != ""
	})

	first := 0
	for owner, entries := range others {
		if owner < client {
			first += max(share-len(entries), 0)
		}
	}

	for i := 0; i < len(unowned) && count < share; i++ {
		give(unowned[(first+i)%len(unowned)])
	}

	for count < share {
		var richest string
		for owner, entries := range others {
			if len(entries) > len(others[richest]) && slices.ContainsFunc(entries, isOfProcessor) {
				richest = owner
			}
		}

		entries := others[richest]
		if len(entries) < count+2 {
			return
		}

		if i := rand.IntN(len(entries)); isOfProcessor(entries[i]) {
			give(entries[i].PartitionID)
			others[richest] = slices.Delete(entries, i, i+1)
		}
	}
}

func isOfProcessor(o *tenure.Ownership) bool { return o.Processor }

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
		l.entries[id] = &tenure.Ownership{PartitionID: id, OwnerID: poorest, LastModifiedTime: l.at}
	}
}
