// Package ledger encodes the mark that a checkpoint carries for a consumer's ledger, and uses it to compute which
// events a restored ledger has lost. See docs/wire-format.md and decision 62.
//
// A record is versioned by its set of events, not by a counter. The set only grows, so a record that lacks part of the
// mark must have been restored, no matter what was written to it since. The difference is exactly what must be applied
// again.
package ledger

import (
	"cmp"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/tenure-go/tenure/internal/seqset"
)

// Summary summarizes a ledger's record at the time of a checkpoint.
type Summary struct {
	// Record identifies the destination, Name the record within it, and Generation the stream generation of its events.
	Record, Name, Generation string

	Applied []Segment

	// LastEvent is the sequence number of the stream's last event up to the checkpoint, and At is the checkpoint's
	// sequence number. They differ if a page ends in a gap. If they are equal, they carry no information.
	LastEvent, At int64

	// Rewound is when the partition was last rewound, and Missing is when its record was last found to be missing. Both
	// are informational, taken from the owner's wall clock, and zero if it never happened.
	Rewound, Missing time.Time

	// Reset means that the checkpoint comes from a reset, and that no owner has checked yet whether it crosses a change of
	// the stream's generation.
	Reset bool

	// Former holds the last marks of the destinations that this one has replaced, newest first, because a restore may
	// bring one of them back. Only their Record, Generation and Applied are set.
	Former []Summary
}

// Segment is a range of sequence numbers in the record. Holes is how many of them are absent.
type Segment struct {
	seqset.Range

	Holes int64
}

// Encode returns the mark as text.
func (m Summary) Encode() string {
	fields := []string{"record=" + url.QueryEscape(m.Record)}
	add := func(name string, numbers ...int64) {
		text := []byte(name + "=")
		for _, n := range numbers {
			text = append(strconv.AppendInt(text, n, 10), ',')
		}

		if len(numbers) > 0 {
			fields = append(fields, string(text[:len(text)-1]))
		}
	}

	if m.Name != "" {
		fields = append(fields, "name="+url.QueryEscape(m.Name))
	}

	if m.Generation != "" {
		fields = append(fields, "stream="+url.QueryEscape(m.Generation))
	}

	applied := make([]int64, 0, 3*len(m.Applied))
	last := int64(-1)
	for _, s := range m.Applied {
		applied = append(applied, s.From-last-1, s.To-s.From+1, s.Holes)
		last = s.To
	}

	add("applied", applied...)
	if m.LastEvent != m.At {
		add("gap", m.LastEvent, m.At)
	}

	if !m.Rewound.IsZero() {
		add("rewound", m.Rewound.Unix())
	}

	if !m.Missing.IsZero() {
		add("missing", m.Missing.Unix())
	}

	if m.Reset {
		add("reset", 1)
	}

	for _, former := range m.Former {
		fields = append(fields, "|", former.Encode())
	}

	return strings.Join(fields, " ")
}

// Decode parses a mark, ignoring unknown fields. It returns the zero value and false if text is not a valid mark.
func Decode(text string) (Summary, bool) {
	texts := strings.Split(text, "|")
	m, ok := decodeOne(texts[0])
	for _, text := range texts[1:] {
		former, isValid := decodeOne(text)
		m.Former = append(m.Former, former)
		ok = ok && isValid
	}

	if !ok {
		return Summary{}, false
	}

	return m, true
}

func decodeOne(text string) (m Summary, ok bool) {
	fields := make(map[string]string)
	for field := range strings.FieldsSeq(text) {
		name, value, _ := strings.Cut(field, "=")
		fields[name] = value
	}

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

		if ok = ok && len(numbers)%size == 0; !ok {
			return nil
		}

		return slices.Collect(slices.Chunk(numbers, size))
	}

	m.Record, m.Name, m.Generation = unescaped("record"), unescaped("name"), unescaped("stream")
	last := int64(-1)
	for _, n := range tuples("applied", 3) {
		s := Segment{seqset.Range{From: last + n[0] + 1, To: last + n[0] + n[1]}, n[2]}

		// An overflow fails too.
		ok = ok && last < s.From && s.From <= s.To && 0 <= s.Holes && s.Holes < n[1]
		m.Applied = append(m.Applied, s)
		last = s.To
	}

	for _, n := range tuples("gap", 2) {
		m.LastEvent = n[0]
		m.At = n[1]
	}

	for _, n := range tuples("rewound", 1) {
		m.Rewound = time.Unix(n[0], 0)
	}

	for _, n := range tuples("missing", 1) {
		m.Missing = time.Unix(n[0], 0)
	}

	m.Reset = fields["reset"] == "1"
	return m, ok
}

// MaxFormer is how many replaced destinations a mark remembers.
const MaxFormer = 3

// Expect returns the marks whose events a record must contain: its own, and those of the destinations that replaced it
// in the meantime. It returns none if the record is unknown. former is the value of Former for the record's next marks.
//
// A record is never expected to contain the events of an earlier destination, whose effects may have been copied, or of
// another name, whose effects are in the same destination.
func (m Summary) Expect(record, name string) (expected, former []Summary) {
	if name != m.Name {
		return nil, nil
	}

	all := append([]Summary{{Record: m.Record, Generation: m.Generation, Applied: m.Applied}}, m.Former...)
	if i := slices.IndexFunc(all, func(m Summary) bool { return m.Record == record }); i >= 0 {
		return all[:i+1], all[i+1:]
	}

	all = slices.DeleteFunc(all, func(m Summary) bool { return len(m.Applied) == 0 })
	return nil, all[:min(len(all), MaxFormer)]
}

// MaxHoles is the maximum number of holes that a mark lists on each side of the checkpoint's position. Holes before it
// are skipped events and resets. Most holes after it are events in flight.
const MaxHoles = 100

// Summarize condenses a record's events into segments. It lists the widest holes, because nothing else in etcd records
// a reset, and breaks ties in favor of later holes. The remaining holes are only counted.
func Summarize(applied []seqset.Range, position int64) []Segment {
	var before, after []int // the indexes of the runs that follow the holes
	for i := 1; i < len(applied); i++ {
		if applied[i-1].To < position {
			before = append(before, i)
		} else {
			after = append(after, i)
		}
	}

	width := func(i int) int64 { return applied[i].From - applied[i-1].To - 1 }
	isCounted := make([]bool, len(applied))
	for _, holes := range [][]int{before, after} {
		slices.SortFunc(holes, func(a, b int) int { return cmp.Or(cmp.Compare(width(b), width(a)), b-a) })
		for _, i := range holes[min(len(holes), MaxHoles):] {
			isCounted[i] = true
		}
	}

	var segments []Segment
	for i, r := range applied {
		if isCounted[i] {
			last := &segments[len(segments)-1]
			last.To, last.Holes = r.To, last.Holes+width(i)
		} else {
			segments = append(segments, Segment{Range: r})
		}
	}

	return segments
}

// Lost returns the events that the mark covers and a record lacks. Where the mark only counts holes, Lost assumes that
// they are the skipped events, and returns all other absent events. If that leaves too few, a skipped event was applied
// later, so it returns all absent events.
func (m Summary) Lost(applied, skipped []seqset.Range) (lost []seqset.Range) {
	for _, s := range m.Applied {
		absent := seqset.Subtract([]seqset.Range{s.Range}, applied)
		deficit := seqset.Count(absent, s.From-1, s.To) - s.Holes
		if deficit <= 0 {
			continue
		}

		if rest := seqset.Subtract(absent, skipped); seqset.Count(rest, s.From-1, s.To) >= deficit {
			absent = rest
		}

		lost = append(lost, absent...)
	}

	return lost
}

// CountsHoles reports whether [Summary.Lost] needs the skipped events.
func (m Summary) CountsHoles() bool {
	return slices.ContainsFunc(m.Applied, func(s Segment) bool { return s.Holes > 0 })
}
