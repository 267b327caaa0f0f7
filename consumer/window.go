package consumer

import (
	"cmp"
	"slices"
	"time"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/record/seqset"
)

// ackWindow is the events that a [Loop] has received, from the oldest one that is neither acknowledged nor skipped.
// Their indexes count from 0. delivery.mu guards it.
//
// An event is settled by its first Ack, or by a Nack that rejects it for good. The window moves past the settled events
// in order, but stops at a rejected one until that is skipped.
//
// A handler may hold millions of events, so the window keeps only ranges of them, and those that are rejected.
type ackWindow[T any] struct {
	from, to int // the window has these indexes, except to

	before  tenure.Position // where reading would resume with the event at from
	last    tenure.Position // of the event before to
	numbers []seqset.Range  // the sequence numbers of the events
	times   []datedIndex    // of the event at from or an earlier one, and of each later one with another second
	ahead   []seqset.Range  // the events that earlier owners had handled when the window was last empty

	settled  []settledRange // ascending, and never adjacent
	rejected []rejection[T] // ascending

	// skipped is the sequence numbers of the skipped events after the last acknowledged one that the window has passed,
	// or after the run's start. It includes those that earlier runs have skipped.
	skipped []seqset.Range

	skipRecords []groups.SkippedEvent // of the next events, which wait until they are deleted

	waitingSince time.Time // since when the handler owes an acknowledgement or a Receive, or zero
}

// datedIndex is the Time of the event at an index.
type datedIndex struct {
	index int
	time  time.Time
}

// settledRange is consecutive events that are settled.
type settledRange struct {
	from, to int
	last     tenure.Position
}

// place is where an event is in a window.
type place struct {
	index              int
	previous, position tenure.Position // where reading would resume with the event, and after it
}

// rejection is an event that waits to be skipped.
type rejection[T any] struct {
	place place
	event Event[T]
	cause error
}

func (w *ackWindow[T]) size() int { return w.to - w.from }

// oldest returns the position of the event at from, which must exist. It has no offset.
func (w *ackWindow[T]) oldest() tenure.Position {
	number := max(w.numbers[0].From, w.before.SequenceNumber()+1)
	return tenure.At(number).WithGeneration(w.last.Generation())
}

// add appends an event.
func (w *ackWindow[T]) add(at tenure.Position, published time.Time) place {
	// The last event may have been acknowledged hours ago.
	if w.size() == 0 {
		w.times = w.times[:0]
	}

	if n := len(w.times); n == 0 || published.Unix() != w.times[n-1].time.Unix() {
		w.times = append(w.times, datedIndex{index: w.to, time: published})
	}

	added := place{index: w.to, previous: w.last, position: at}

	w.to++
	w.last = at
	w.numbers = seqset.Add(w.numbers, at.SequenceNumber())

	return added
}

// find returns the first settled range that ends after an index, and whether the event there is settled.
func (w *ackWindow[T]) find(index int) (i int, isSettled bool) {
	i, _ = slices.BinarySearchFunc(w.settled, index+1, func(r settledRange, end int) int { return cmp.Compare(r.to, end) })
	return i, index < w.from || (i < len(w.settled) && w.settled[i].from <= index)
}

// settle settles an event, unless it is settled already.
func (w *ackWindow[T]) settle(p place) {
	i, isSettled := w.find(p.index)
	if isSettled {
		return
	}

	// The event may join the ranges on both sides.
	joined := settledRange{from: p.index, to: p.index + 1, last: p.position}
	first, end := i, i
	if end < len(w.settled) && w.settled[end].from == joined.to {
		joined.to = w.settled[end].to
		joined.last = w.settled[end].last
		end++
	}

	if first > 0 && w.settled[first-1].to == joined.from {
		first--
		joined.from = w.settled[first].from
	}

	w.settled = slices.Replace(w.settled, first, end, joined)
}

// settleAll settles all events.
func (w *ackWindow[T]) settleAll() {
	if w.size() > 0 {
		w.settled = []settledRange{{from: w.from, to: w.to, last: w.last}}
	}
}

// reject settles an event that is not settled yet, and makes the window stop there.
func (w *ackWindow[T]) reject(r rejection[T]) {
	at, _ := slices.BinarySearchFunc(w.rejected, r.place.index, func(other rejection[T], index int) int {
		return cmp.Compare(other.place.index, index)
	})

	w.rejected = slices.Insert(w.rejected, at, r)
	w.settle(r.place)
}

// isSkipDue reports whether the oldest event is rejected.
func (w *ackWindow[T]) isSkipDue() bool {
	return len(w.rejected) > 0 && w.rejected[0].place.index == w.from
}

// passAcknowledged moves the window past the acknowledged events at its start, and reports whether there were any.
func (w *ackWindow[T]) passAcknowledged() bool {
	if len(w.settled) == 0 || w.settled[0].from > w.from || w.isSkipDue() {
		return false
	}

	if first := w.settled[0]; len(w.rejected) == 0 || w.rejected[0].place.index >= first.to {
		w.moveTo(first.to, first.last)
	} else {
		w.moveTo(w.rejected[0].place.index, w.rejected[0].place.previous)
	}

	w.skipped = endingAfter(w.before, w.skipped)
	return true
}

// passRejected moves the window past its oldest event, whose skip is due.
func (w *ackWindow[T]) passRejected() {
	w.moveTo(w.from+1, w.rejected[0].place.position)

	w.rejected[0] = rejection[T]{}
	w.rejected = w.rejected[1:]
}

// moveTo moves the window's start, within the first settled range or to its end.
func (w *ackWindow[T]) moveTo(index int, before tenure.Position) {
	w.from = index
	w.before = before
	w.numbers = endingAfter(before, w.numbers)
	w.waitingSince = time.Time{}

	for len(w.times) > 1 && w.times[1].index <= index {
		w.times = w.times[1:]
	}

	switch {
	case w.settled[0].to > index:
	case len(w.settled) == 1:
		// The capacity stays, so that acknowledgements in order allocate nothing.
		w.settled = w.settled[:0]
	default:
		w.settled = w.settled[1:]
	}
}

// endingAfter drops the ranges that end at a position or before it.
func endingAfter(at tenure.Position, ranges []seqset.Range) []seqset.Range {
	for len(ranges) > 0 && ranges[0].To <= at.SequenceNumber() {
		ranges = ranges[1:]
	}

	return ranges
}

// addSkipped records that an event is skipped.
func (w *ackWindow[T]) addSkipped(number int64) {
	if !seqset.Has(w.skipped, number) {
		w.skipped = seqset.Add(w.skipped, number)
	}
}

// precedes reports whether the window has events, which all come before a position.
func (w *ackWindow[T]) precedes(at tenure.Position) bool {
	return w.size() > 0 && w.last.SequenceNumber() < at.SequenceNumber()
}
