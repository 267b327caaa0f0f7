// Package ledger encodes the summary that a checkpoint carries for a consumer's ledger, and uses it to compute which
// events a restored ledger has lost. See docs/wire-format.md.
//
// A record is versioned by its set of events. The set only grows, so a record that lacks part of the summary must have
// been restored, no matter what was written to it since. The difference is exactly what must be applied again. A
// counter would not do: after a restore it resumes from its old value, and can catch up while events are still missing.
//
// Nor would a counter show which events are missing, so a rewind would undo the resets since the backup. And concurrent
// calls, which write different rows so as not to wait for each other, would all have to update it.
package ledger

import (
	"cmp"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/tenure-go/tenure/internal/record/seqset"
)

// Summary summarizes a ledger's record at the time of a checkpoint.
type Summary struct {
	// Record identifies the destination, and Generation the stream generation of its events.
	Record, Generation string

	Applied []Segment

	// LastEvent is the sequence number of the stream's last event up to the checkpoint, and At is the checkpoint's
	// sequence number. They differ if a page ends in a gap. If they are equal, they carry no information.
	LastEvent, At int64

	// Rewound is when the partition was last rewound, and Missing is when its record was last found to be missing. Both
	// are informational, taken from the owner's wall clock, and zero if it never happened.
	Rewound, Missing time.Time

	// Recreated means that the stream has had another generation before. A record without a generation then holds the
	// events of that one.
	Recreated bool

	// Former holds the last summaries of the destinations that this one has replaced, newest first, because a restore
	// may bring one of them back. Only their Record and Applied are set.
	Former []Summary
}

// Segment is a range of sequence numbers in the record. Holes is how many of them are absent.
type Segment struct {
	seqset.Range

	Holes int64
}

// Encode returns the summary as text.
func (s Summary) Encode() string {
	fields := []string{"record=" + url.QueryEscape(s.Record)}
	add := func(name string, numbers ...int64) {
		text := []byte(name + "=")
		for _, n := range numbers {
			text = append(strconv.AppendInt(text, n, 10), ',')
		}

		if len(numbers) > 0 {
			fields = append(fields, string(text[:len(text)-1]))
		}
	}

	if s.Generation != "" {
		fields = append(fields, "stream="+url.QueryEscape(s.Generation))
	}

	// Each segment is three numbers: its distance from the previous one, its length, and its holes.
	applied := make([]int64, 0, 3*len(s.Applied))
	last := int64(-1)
	for _, segment := range s.Applied {
		applied = append(applied, segment.From-last-1, segment.To-segment.From+1, segment.Holes)
		last = segment.To
	}

	add("applied", applied...)
	if s.LastEvent != s.At {
		add("gap", s.LastEvent, s.At)
	}

	if !s.Rewound.IsZero() {
		add("rewound", s.Rewound.Unix())
	}

	if !s.Missing.IsZero() {
		add("missing", s.Missing.Unix())
	}

	if s.Recreated {
		add("recreated", 1)
	}

	for _, former := range s.Former {
		fields = append(fields, "|", former.Encode())
	}

	return strings.Join(fields, " ")
}

// Decode parses a summary, ignoring unknown fields. It returns the zero value and false if text is invalid.
func Decode(text string) (Summary, bool) {
	texts := strings.Split(text, "|")
	s, ok := decodeOne(texts[0])
	for _, text := range texts[1:] {
		former, isValid := decodeOne(text)
		s.Former = append(s.Former, former)
		ok = ok && isValid
	}

	if !ok {
		return Summary{}, false
	}

	return s, true
}

// decodeOne parses a summary without its former ones.
func decodeOne(text string) (s Summary, ok bool) {
	fields := make(map[string]string)
	for field := range strings.FieldsSeq(text) {
		name, value, _ := strings.Cut(field, "=")
		fields[name] = value
	}

	// Only the record is required. The two functions below clear ok if a field is malformed.
	_, ok = fields["record"]
	unescaped := func(name string) string {
		value, err := url.QueryUnescape(fields[name])
		ok = ok && err == nil
		return value
	}

	tuples := func(name string, size int) [][]int64 {
		var numbers []int64
		for field := range strings.FieldsFuncSeq(fields[name], func(r rune) bool { return r == ',' }) {
			n, err := strconv.ParseInt(field, 10, 64)
			numbers = append(numbers, n)
			ok = ok && err == nil
		}

		ok = ok && len(numbers)%size == 0
		if !ok {
			return nil
		}

		return slices.Collect(slices.Chunk(numbers, size))
	}

	s.Record = unescaped("record")
	s.Generation = unescaped("stream")

	last := int64(-1)
	for _, n := range tuples("applied", 3) {
		distance := n[0]
		length := n[1]
		segment := Segment{Range: seqset.Range{From: last + distance + 1, To: last + distance + length}, Holes: n[2]}

		// A sum that has overflowed is out of order too.
		isInOrder := last < segment.From && segment.From <= segment.To
		hasValidHoles := 0 <= segment.Holes && segment.Holes < length
		ok = ok && isInOrder && hasValidHoles

		s.Applied = append(s.Applied, segment)
		last = segment.To
	}

	for _, n := range tuples("gap", 2) {
		s.LastEvent = n[0]
		s.At = n[1]
	}

	for _, n := range tuples("rewound", 1) {
		s.Rewound = time.Unix(n[0], 0)
	}

	for _, n := range tuples("missing", 1) {
		s.Missing = time.Unix(n[0], 0)
	}

	s.Recreated = fields["recreated"] == "1"
	return s, ok
}

// AfterRecreation returns the summary for a stream that was recreated. It keeps the destinations, but none of the
// events.
func (s Summary) AfterRecreation() Summary {
	next := Summary{Record: s.Record, Rewound: s.Rewound, Missing: s.Missing, Recreated: true}
	for _, former := range s.Former {
		next.Former = append(next.Former, Summary{Record: former.Record})
	}

	return next
}

// HasEvents reports whether any of the destinations is known to have applied an event.
func (s Summary) HasEvents() bool {
	return len(s.Applied) > 0 || slices.ContainsFunc(s.Former, Summary.HasEvents)
}

// MaxFormer is how many replaced destinations a summary remembers.
const MaxFormer = 3

// Expect returns the summaries whose events a record must contain: its own, and those of the destinations that replaced
// it in the meantime. It returns none if the record is unknown. former is Former for the record's next summaries.
//
// A record is never expected to contain the events of an earlier destination, whose effects may have been copied.
func (s Summary) Expect(record string) (expected, former []Summary) {
	all := append([]Summary{{Record: s.Record, Applied: s.Applied}}, s.Former...)
	if i := slices.IndexFunc(all, func(other Summary) bool { return other.Record == record }); i >= 0 {
		return all[:i+1], all[i+1:]
	}

	// The record is new, so the current one becomes a former one. Even one without events needs those of its successors
	// if it comes back. But a row of empty databases must not push out the one that has the backup.
	if len(all) > MaxFormer {
		all = slices.DeleteFunc(all, func(other Summary) bool { return len(other.Applied) == 0 })
	}

	return nil, all[:min(len(all), MaxFormer)]
}

// MaxHoles is the maximum number of holes that a summary lists on each side of the checkpoint's position. Holes before
// it are skipped events and resets. Most holes after it are events in flight.
const MaxHoles = 100

// Summarize condenses a record's events into segments. It lists the widest holes, because nothing else in etcd records
// a reset, and breaks ties in favor of later holes. The remaining holes are only counted.
func Summarize(applied []seqset.Range, position int64) []Segment {
	var before, after []int // the indexes of the ranges that follow the holes
	for i := 1; i < len(applied); i++ {
		if applied[i-1].To < position {
			before = append(before, i)
		} else {
			after = append(after, i)
		}
	}

	// On each side of the position, all but the MaxHoles widest holes are only counted.
	width := func(i int) int64 { return applied[i].From - applied[i-1].To - 1 }
	isCounted := make([]bool, len(applied))
	for _, holes := range [][]int{before, after} {
		slices.SortFunc(holes, func(a, b int) int { return cmp.Or(cmp.Compare(width(b), width(a)), b-a) })
		for _, i := range holes[min(len(holes), MaxHoles):] {
			isCounted[i] = true
		}
	}

	// A range after a counted hole joins the previous segment.
	var segments []Segment
	for i, r := range applied {
		if isCounted[i] {
			last := &segments[len(segments)-1]
			last.To = r.To
			last.Holes += width(i)
		} else {
			segments = append(segments, Segment{Range: r})
		}
	}

	return segments
}

// Lost returns the events that the summary covers and a record lacks. Where the summary only counts holes, Lost assumes
// that they are the skipped events, and returns all other absent events. If that leaves too few, a skipped event was
// applied later, so it returns all absent events.
func (s Summary) Lost(applied, skipped []seqset.Range) (lost []seqset.Range) {
	for _, segment := range s.Applied {
		absent := seqset.Subtract([]seqset.Range{segment.Range}, applied)
		deficit := seqset.Count(absent, segment.From-1, segment.To) - segment.Holes
		if deficit <= 0 {
			continue
		}

		if rest := seqset.Subtract(absent, skipped); seqset.Count(rest, segment.From-1, segment.To) >= deficit {
			absent = rest
		}

		lost = append(lost, absent...)
	}

	return lost
}
