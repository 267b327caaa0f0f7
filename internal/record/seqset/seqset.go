// Package seqset implements sets of sequence numbers as sorted ranges. A checkpoint uses one to list the events after
// its position that are already handled, see docs/wire-format.md.
//
// An encoded list is a sequence of comma-separated numbers: the sequence number of the position that it belongs to, the
// number of events blocked by a failing event of their key, and then pairs. Each pair is a count of unhandled sequence
// numbers, followed by a count of handled ones.
package seqset

import (
	"cmp"
	"slices"
	"strconv"
	"strings"
)

// Range is an inclusive range of sequence numbers.
type Range struct{ From, To int64 }

// MaxBytes is the maximum length of an encoded list. It is half of what a record may hold.
const MaxBytes = 128 << 10

// Encode encodes the list for a position. It returns "" if no events after the position are handled and none are
// blocked. The result can exceed [MaxBytes], see [Cut].
func Encode(position int64, blocked int, ranges []Range) string {
	if len(ranges) == 0 && blocked == 0 {
		return ""
	}

	text := strconv.AppendInt(make([]byte, 0, 32+8*len(ranges)), position, 10)
	text = strconv.AppendInt(append(text, ','), int64(blocked), 10)
	last := position
	for _, r := range ranges {
		text = strconv.AppendInt(append(text, ','), r.From-last-1, 10)
		text = strconv.AppendInt(append(text, ','), r.To-r.From+1, 10)
		last = r.To
	}

	return string(text)
}

// Cut omits the ranges of an encoded list that do not fit in [MaxBytes], and reports whether there were any. These are
// the newest events, so the next owner repeats them in order.
func Cut(list string) (_ string, wasCut bool) {
	if len(list) <= MaxBytes {
		return list, false
	}

	// The numbers come in pairs, so a list has an odd number of commas.
	list = list[:strings.LastIndexByte(list[:MaxBytes+1], ',')]
	if strings.Count(list, ",")%2 == 0 {
		list = list[:strings.LastIndexByte(list, ',')]
	}

	return list, true
}

// Decode returns the handled events after a position, in order, and the number of blocked events. It returns none if
// the list belongs to another position, because a tool may have changed only the position. ok is false if text is
// malformed.
func Decode(text string, position *int64) (ranges []Range, blocked int64, ok bool) {
	if text == "" {
		return nil, 0, true
	}

	var numbers []int64
	for field := range strings.SplitSeq(text, ",") {
		n, err := strconv.ParseInt(field, 10, 64)

		// Only the position can be negative. The other numbers are counts.
		isCount := len(numbers) > 0
		if err != nil || (isCount && n < 0) {
			return nil, 0, false
		}

		numbers = append(numbers, n)
	}

	if len(numbers) < 2 || len(numbers)%2 != 0 {
		return nil, 0, false
	}

	last := numbers[0]
	for i := 2; i < len(numbers); i += 2 {
		r := Range{From: last + numbers[i] + 1, To: last + numbers[i] + numbers[i+1]}

		// The range is empty, or the sum has overflowed.
		if r.To < r.From {
			return nil, 0, false
		}

		ranges = append(ranges, r)
		last = r.To
	}

	if position == nil || *position != numbers[0] {
		return nil, 0, true
	}

	return ranges, numbers[1], true
}

// Count returns how many sequence numbers in (after, last] are in the ranges.
func Count(ranges []Range, after, last int64) (n int64) {
	for _, r := range ranges[find(ranges, after):] {
		if r.From > last {
			break
		}

		n += max(0, min(r.To, last)-max(r.From-1, after))
	}

	return n
}

// find returns the index of the first range that ends at or after event.
func find(ranges []Range, event int64) int {
	i, _ := slices.BinarySearchFunc(ranges, event, func(r Range, event int64) int { return cmp.Compare(r.To, event) })
	return i
}

// Has reports whether an event is in the ranges.
func Has(ranges []Range, event int64) bool {
	i := find(ranges, event)
	return i < len(ranges) && ranges[i].From <= event
}

// Add inserts events, which must not be in the ranges yet, and returns the result. It modifies ranges.
func Add(ranges []Range, events ...int64) []Range {
	for _, event := range events {
		i := find(ranges, event)
		follows := i > 0 && ranges[i-1].To == event-1
		precedes := i < len(ranges) && ranges[i].From == event+1
		switch {
		case follows && precedes:
			ranges[i-1].To = ranges[i].To
			ranges = slices.Delete(ranges, i, i+1)
		case follows:
			ranges[i-1].To = event
		case precedes:
			ranges[i].From = event
		default:
			ranges = slices.Insert(ranges, i, Range{From: event, To: event})
		}
	}

	return ranges
}

// Remove removes an event if it is in the ranges, and returns the result. It modifies ranges.
func Remove(ranges []Range, event int64) []Range {
	i := find(ranges, event)
	if i == len(ranges) {
		return ranges
	}

	return slices.Replace(ranges, i, i+1, Subtract(ranges[i:i+1], []Range{{From: event, To: event}})...)
}

// Previous returns the last number before event that is in the ranges, but not in except.
func Previous(ranges, except []Range, event int64) (_ int64, exists bool) {
	for {
		switch i := find(ranges, event); {
		case i < len(ranges) && ranges[i].From < event:
			event--
		case i > 0:
			event = ranges[i-1].To
		default:
			return 0, false
		}

		if !Has(except, event) {
			return event, true
		}

		event = except[find(except, event)].From
	}
}

// Next returns the first number after event that is in the ranges, but not in except.
func Next(ranges, except []Range, event int64) (_ int64, exists bool) {
	for event < Last(ranges) {
		event = max(event+1, ranges[find(ranges, event+1)].From)
		if !Has(except, event) {
			return event, true
		}

		event = except[find(except, event)].To
	}

	return 0, false
}

// Fill extends each range by the ranges of others that overlap or adjoin it, and merges ranges that then meet. The
// result has fewer ranges if others fill their gaps.
func Fill(ranges, others []Range) []Range {
	filled := make([]Range, 0, len(ranges))
	for _, r := range ranges {
		if i := find(others, r.From-1); i < len(others) && others[i].From <= r.From {
			r.From = others[i].From
		}

		if i := find(others, r.To); i < len(others) && others[i].From <= r.To+1 {
			r.To = max(r.To, others[i].To)
		}

		if last := len(filled) - 1; last >= 0 && r.From <= filled[last].To+1 {
			filled[last].To = max(filled[last].To, r.To)
			continue
		}

		filled = append(filled, r)
	}

	return filled
}

// Subtract returns the parts of the ranges that are not in others.
func Subtract(ranges, others []Range) (rest []Range) {
	for _, r := range ranges {
		// Each of the others that ends within r cuts off its beginning. The part before that other range remains.
		i := find(others, r.From)
		for ; i < len(others) && others[i].To < r.To; i++ {
			if others[i].From > r.From {
				rest = append(rest, Range{From: r.From, To: others[i].From - 1})
			}

			r.From = others[i].To + 1
		}

		// The next one reaches to the end of r or beyond, and may cut off that end.
		if i < len(others) {
			r.To = min(r.To, others[i].From-1)
		}

		if r.From <= r.To {
			rest = append(rest, r)
		}
	}

	return rest
}

// Last returns the last number in the ranges, or -1 if there is none.
func Last(ranges []Range) int64 {
	if len(ranges) == 0 {
		return -1
	}

	return ranges[len(ranges)-1].To
}

// Union returns the numbers that are in either set of ranges. Ranges that adjoin are not merged.
func Union(ranges, others []Range) []Range {
	all := append(Subtract(others, ranges), ranges...)
	slices.SortFunc(all, func(a, b Range) int { return cmp.Compare(a.From, b.From) })

	return all
}

// UpTo returns the parts of the ranges that are not after last.
func UpTo(ranges []Range, last int64) (rest []Range) {
	for _, r := range ranges {
		if r.From > last {
			break
		}

		rest = append(rest, Range{From: r.From, To: min(r.To, last)})
	}

	return rest
}

// Insert marks an event as handled, and returns the resulting position and the handled events after it. isNew is false
// if the event was already handled.
func Insert(position int64, ranges []Range, event int64) (at int64, after []Range, isNew bool) {
	if event <= position || Has(ranges, event) {
		return position, ranges, false
	}

	after = Add(slices.Clone(ranges), event)
	if after[0].From == position+1 {
		return after[0].To, after[1:], true
	}

	return position, after, true
}
