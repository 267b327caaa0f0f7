package schedule

import (
	"strconv"
	"time"

	"github.com/tenure-go/tenure"
)

// pagedOwner is one run of a partition's handler, for a stream that has a cursor for each page. The cursor is the index
// of the next event.
type pagedOwner struct {
	*history
	*Scheduler[entry]

	at int // the next event to read
}

// liveInPages is a history of such a stream. Each owner gets pages of other sizes.
func (h *history) liveInPages() {
	h.stored = record{}
	for range 2 + h.IntN(8) {
		h.ownPages([]end{crashes, moves}[h.IntN(2)])
	}
	h.ownPages(finishes)
	for i, e := range h.hub {
		if h.applied[e.seq] == 0 || i > 0 && h.applied[e.seq] < h.applied[h.hub[i-1].seq] {
			h.failf("event %d is lost, or was not applied after the one before it", e.seq)
		}
	}
	if cursor := h.stored.at.Offset(); cursor != strconv.Itoa(len(h.hub)) || h.stored.list != "" {
		h.failf("everything is handled, but the cursor is %q of %d", cursor, len(h.hub))
	}
}

func (h *history) ownPages(how end) {
	o := &pagedOwner{history: h, Scheduler: New[entry](Config{Concurrency: 1, RetryDelay: time.Second}, &h.failures)}
	o.at, _ = strconv.Atoi(h.stored.at.Offset())
	o.Resume(h.stored.at, nil)
	h.tellf("an owner starts at cursor %d, and %s", o.at, how)
	var handled []entry
	for steps := h.IntN(100); steps > 0 || how == finishes && (o.at < len(h.hub) || o.count > 0); steps-- {
		if steps < -50_000 {
			h.failf("the partition stands still: %d events wait", o.count)
		}
		h.now = h.now.Add(time.Duration(h.IntN(300)) * time.Millisecond)
		switch h.IntN(4) {
		case 0:
			o.readPage()
		case 1:
			o.save()
		default:
			handled = append(handled, o.call(1+h.IntN(5))...)
		}
	}
	if how == crashes {
		return
	}
	for o.RestOfPage(1) > 0 {
		if o.Failing().Failures > 0 { // The next owner repeats the page.
			o.save()
			return
		}
		handled = append(handled, o.call(o.RestOfPage(1+h.IntN(5)))...)
	}
	o.save()
	for _, e := range handled {
		h.settled[e.seq] = true
	}
}

// readPage receives a page, which may be empty.
func (o *pagedOwner) readPage() {
	for n := o.IntN(10); n > 0 && o.at < len(o.hub) && o.count < o.mostEvents; n-- {
		o.Receive(o.hub[o.at], Header{Size: 1}, o.now)
		o.at++
	}
	o.EndPage(tenure.AtOffset(strconv.Itoa(o.at)))
}

// call makes a call, and returns the events that it has handled.
func (o *pagedOwner) call(most int) []entry {
	c := o.Next(o.now, most, 0)
	switch {
	case c == nil:
		return nil
	case o.callFails(c):
		o.CountFailure(c, o.anyError(), o.now)
		o.End(c)
		return nil
	}
	o.applyFirst(c, len(c.Events))
	o.Succeeded(c)
	return c.Events
}

func (o *pagedOwner) save() {
	at, list := o.Checkpoint()
	if at.IsZero() == o.HasPosition() {
		o.failf("HasPosition is %t at %v", o.HasPosition(), at)
	}
	o.stored = record{at: at, list: list}
	cursor, _ := strconv.Atoi(at.Offset())
	for _, e := range o.hub[:cursor] {
		o.settled[e.seq] = true
	}
}
