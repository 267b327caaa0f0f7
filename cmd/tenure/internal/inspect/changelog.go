package inspect

import (
	"cmp"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
)

// This file is the list of latest changes on live screens. It has one line for each cause. With one for each partition,
// the moves after a crash would push the crash itself off the list.

const (
	// entriesKept is how many entries a [History] keeps.
	entriesKept = 100

	// An entry takes further changes until there has been none for mergePause, and for at most mergeLimit.
	mergePause = 5 * time.Second
	mergeLimit = time.Minute

	// maxSubjectWidth is the room for names in an entry. If they need more, it only counts them.
	maxSubjectWidth = 40
)

// Entry is a line about one or more changes with the same cause.
type Entry struct {
	Time      time.Time `json:"time"` // of the first change
	Text      string    `json:"text"`
	IsFailure bool      `json:"is_failure,omitempty"`
}

// String returns the entry as a line.
func (e Entry) String() string { return e.Time.Format(changeTime) + "  " + screen.Printable(e.Text) }

// changeLog holds the latest entries. The zero value is ready to use.
type changeLog struct {
	closed []Entry      // oldest first
	recent []*openEntry // they follow those. The first may still take changes
}

// cause is what the changes of an entry have in common.
type cause struct {
	noun string // "partition" or "member"
	text string // of a move, only the reason

	isMove, isRelease bool
}

// openEntry is an [Entry] that is not final yet.
type openEntry struct {
	cause       cause
	first, last time.Time
	isFailure   bool

	subjects map[string]bool // partitions or members
	from, to map[string]bool // the owners in moves
	orphans  int             // the partitions that members owned when they crashed
}

// add adds the changes between two snapshots.
func (l *changeLog) add(members, partitions []Change, now time.Time) {
	l.closeOld(now)

	departures := make(map[string]bool)    // the reasons that the ends of members give to their partitions
	crashes := make(map[string]*openEntry) // by owner ID

	for _, c := range members {
		if c.isImplied {
			continue
		}

		entry := l.merge(cause{noun: "member", text: c.Text}, *c.OwnerID, now)
		entry.isFailure = c.isFailure
		if c.whyGone != "" {
			departures[c.whyGone] = true
		}

		if c.crashed != "" {
			crashes[c.crashed] = entry
		}
	}

	for _, c := range partitions {
		// The snapshot that shows a crash may already have new owners for some of the partitions.
		if c.move != nil && crashes[*c.PreviousOwner] != nil {
			crashes[*c.PreviousOwner].orphans++
		}

		switch {
		case c.isImplied:
		case c.move == nil:
			l.merge(cause{noun: "partition", text: cmp.Or(c.event, c.Text)}, c.Partition, now).isFailure = c.isFailure
		case departures[c.move.reason] && c.move.to == Unowned:
			// The entry about the member tells that.
		default:
			l.addMove(c.Partition, *c.move, now)
		}
	}

	l.recent = slices.DeleteFunc(l.recent, func(e *openEntry) bool { return len(e.subjects) == 0 })
}

func (l *changeLog) addMove(partition string, m move, now time.Time) {
	// A snapshot may have fallen between the release and the claim of a handover.
	if m.isHandover {
		release := cause{noun: "partition", isMove: true, isRelease: true}
		if e := l.latestAbout("partition", partition); e != nil && e.cause == release {
			delete(e.subjects, partition)
		}
	}

	entry := l.merge(cause{noun: "partition", text: m.reason, isMove: true, isRelease: m.to == Unowned}, partition, now)
	entry.from[m.from] = true
	entry.to[m.to] = true
}

// addReclaim adds a partition that was [reclaimed].
func (l *changeLog) addReclaim(partition, reason string, now time.Time) {
	l.merge(cause{noun: "partition", text: joined("is back with the same owner", reason)}, partition, now)
}

// latestAbout returns the latest recent entry about a subject, or nil.
func (l *changeLog) latestAbout(noun, subject string) *openEntry {
	for _, e := range slices.Backward(l.recent) {
		if e.isAbout(noun, subject) {
			return e
		}
	}

	return nil
}

// merge adds a subject to the entry for a cause, which may be new.
func (l *changeLog) merge(c cause, subject string, now time.Time) *openEntry {
	for _, e := range slices.Backward(l.recent) {
		// The changes of one subject must stay in order, or a partition that has recovered would seem to be failing.
		if e.isAbout(c.noun, subject) {
			break
		}

		if e.cause == c && e.isOpen(now) {
			e.subjects[subject] = true
			e.last = now

			return e
		}
	}

	entry := &openEntry{
		cause: c, first: now, last: now,
		subjects: map[string]bool{subject: true}, from: make(map[string]bool), to: make(map[string]bool),
	}
	l.recent = append(l.recent, entry)

	// If each partition fails with an error of its own, nothing merges.
	if len(l.recent) > entriesKept {
		l.closeFirst()
	}

	return entry
}

// closeOld frees the subjects of the entries that are final.
func (l *changeLog) closeOld(now time.Time) {
	for len(l.recent) > 0 && !l.recent[0].isOpen(now) {
		l.closeFirst()
	}
}

func (l *changeLog) closeFirst() {
	if first := l.recent[0]; len(first.subjects) > 0 {
		l.closed = append(l.closed[max(0, len(l.closed)-entriesKept):], first.entry())
	}

	l.recent = slices.Delete(l.recent, 0, 1)
}

// entries returns the latest entries, oldest first.
func (l *changeLog) entries() []Entry {
	all := slices.Concat(l.closed, lists.Map(l.recent, (*openEntry).entry))
	return all[max(0, len(all)-entriesKept):]
}

func (e *openEntry) isAbout(noun, subject string) bool {
	return e.cause.noun == noun && e.subjects[subject]
}

func (e *openEntry) isOpen(now time.Time) bool {
	return now.Sub(e.last) <= mergePause && now.Sub(e.first) <= mergeLimit
}

func (e *openEntry) entry() Entry {
	subject := e.subject()
	text := subject + " " + e.cause.text

	switch {
	case e.cause.isMove && len(e.subjects) == 1 && len(e.from) == 1 && len(e.to) == 1:
		text = subject + " " + move{from: Sorted(e.from)[0], to: Sorted(e.to)[0], reason: e.cause.text}.String()
	case e.cause.isMove:
		text = joined(subject+" "+e.describeMoves(), e.cause.text)
	case len(e.subjects) > 1:
		text = aboutSeveral(subject, e.cause.text)
	}

	if e.orphans > 0 {
		text += ". That left " + screen.Count(e.orphans, "partition", "partitions") + " without an owner"
	}

	return Entry{Time: e.first, Text: text, IsFailure: e.isFailure}
}

// describeMoves continues the subject of several moves.
func (e *openEntry) describeMoves() string {
	from, to := Some(Sorted(e.from), maxNamed), Some(Sorted(e.to), maxNamed)

	switch {
	case e.cause.isRelease:
		return "left " + from
	case e.from[Unowned]:
		return "went to " + to
	}

	return "moved from " + from + " to " + to
}

// subject names or counts the entry's partitions or members.
func (e *openEntry) subject() string {
	noun := e.cause.noun
	if len(e.subjects) == 1 {
		return noun + " " + Some(slices.Collect(maps.Keys(e.subjects)), 1)
	}

	if len(e.subjects) <= maxListed {
		if names := Some(Sorted(e.subjects), maxListed); screen.Width(names) <= maxSubjectWidth {
			return noun + "s " + names
		}
	}

	return screen.Number(len(e.subjects)) + " " + noun + "s"
}

var singularPronoun = regexp.MustCompile(`\b[Ii]ts?\b`)

// aboutSeveral returns a sentence from a subject in the plural, and a predicate that was written for the singular.
func aboutSeveral(subject, predicate string) string {
	verb, rest, _ := strings.Cut(predicate, " ")

	plural := map[string]string{"is": "are", "has": "have"}[verb]
	if plural == "" || singularPronoun.MatchString(rest) {
		return "each of " + subject + " " + predicate
	}

	return subject + " " + plural + " " + rest
}
