package record

import (
	"strconv"
	"strings"
	"time"
)

// This file encodes the "retries" field of a checkpoint: what the next owner of a partition must know about the
// events that have failed. See docs/wire-format.md.
//
// Entries are separated by spaces. Each is a sequence number, followed by comma-separated fields:
//
//	42,attempts=3 57,due=2026-03-01T12:34:56.789Z 60,attempts=1,stalled
//
// If each process counted for itself, a deployment would reset SkipAfter and forget a RetryAfter. The checkpoint is
// fenced, is read by each claim anyway, and has no lease. The failure record would disappear with its owner, just when
// it is needed.
//
// A call that kills the process is not counted. That would take a write before each call, and the call would have to
// run alone, or the events of other partitions would be blamed too.

// Retry describes one event that has failed.
type Retry struct {
	SequenceNumber int64

	// Attempts is the number of failed calls that count toward skipping the event.
	Attempts int

	// Due is the time before which the handler has asked not to be called again, or zero.
	Due time.Time

	// Stalled reports whether the latest call with the event ignored its deadline.
	Stalled bool
}

// IsEmpty reports whether the entry says nothing about its event.
func (e Retry) IsEmpty() bool { return e.Attempts == 0 && e.Due.IsZero() && !e.Stalled }

// EncodeRetries encodes entries, which must be in ascending order. It omits the empty ones.
func EncodeRetries(entries []Retry) string {
	var text []byte
	for _, e := range entries {
		if e.IsEmpty() {
			continue
		}

		if len(text) > 0 {
			text = append(text, ' ')
		}

		text = strconv.AppendInt(text, e.SequenceNumber, 10)

		if e.Attempts > 0 {
			text = strconv.AppendInt(append(text, ",attempts="...), int64(e.Attempts), 10)
		}

		if !e.Due.IsZero() {
			// Round up, so that the next owner does not retry early.
			due := e.Due.Add(time.Millisecond - 1).Truncate(time.Millisecond)
			text = due.UTC().AppendFormat(append(text, ",due="...), time.RFC3339Nano)
		}

		if e.Stalled {
			text = append(text, ",stalled"...)
		}
	}

	return string(text)
}

// DecodeRetries returns the entries in text, in ascending order. ok is false if text is malformed.
func DecodeRetries(text string) (entries []Retry, ok bool) {
	if text == "" {
		return nil, true
	}

	last := int64(-1)
	for word := range strings.SplitSeq(text, " ") {
		entry, ok := decodeRetry(word)
		if !ok || entry.SequenceNumber <= last {
			return nil, false
		}

		entries = append(entries, entry)
		last = entry.SequenceNumber
	}

	return entries, true
}

// decodeRetry ignores unknown fields, which a later version may add.
func decodeRetry(text string) (e Retry, ok bool) {
	number, fields, _ := strings.Cut(text, ",")
	sequenceNumber, err := strconv.ParseUint(number, 10, 63)
	if err != nil {
		return Retry{}, false
	}

	e.SequenceNumber = int64(sequenceNumber)

	for field := range strings.SplitSeq(fields, ",") {
		switch name, value, _ := strings.Cut(field, "="); name {
		case "attempts":
			var count uint64
			count, err = strconv.ParseUint(value, 10, 31)
			e.Attempts = int(count)
		case "due":
			e.Due, err = time.Parse(time.RFC3339, value)
		case "stalled":
			e.Stalled = true
		}

		if err != nil {
			return Retry{}, false
		}
	}

	return e, true
}
