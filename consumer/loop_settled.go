package consumer

import "github.com/tenure-go/tenure"

// settledSet is the indexes of a window's settled events. Adding one takes constant time, in whatever order they come.
// With a sorted list of ranges, a handler that acknowledges every fifth event early would take quadratic time.
//
// Suppose that 0, 1, 3, 4 and 6 are settled. Then firstGap is 2, bits has 3, 4 and 6, and ends has the positions of 4
// and 6. When 2 is settled, firstGap jumps to 5, and beforeGap becomes the position of 4. That of 3 is never needed.
type settledSet struct {
	// All events before the index firstGap are settled, and that one is not. beforeGap is the position of the last of
	// them.
	firstGap  int
	beforeGap tenure.Position

	// bits has a bit set for each later event that is settled. Its first word is the one in which firstGap would be.
	bits []uint64

	// ends has the position of the last event of each series in bits, by index. Only these can become beforeGap.
	ends map[int]tenure.Position
}

const wordBits = 64

// locate returns where an index is in bits, which may be too short for it.
func (s *settledSet) locate(index int) (word int, mask uint64) {
	return index/wordBits - s.firstGap/wordBits, 1 << (index % wordBits)
}

func (s *settledSet) has(index int) bool {
	word, mask := s.locate(index)
	return index < s.firstGap || (word < len(s.bits) && s.bits[word]&mask != 0)
}

// add settles an event, unless it is settled already.
func (s *settledSet) add(index int, at tenure.Position) {
	switch {
	case index == s.firstGap:
		s.fillGap(at)
	case !s.has(index):
		s.addLater(index, at)
	}
}

// addUpTo settles an event and all earlier ones. No later one may be settled.
func (s *settledSet) addUpTo(index int, at tenure.Position) {
	*s = settledSet{firstGap: index + 1, beforeGap: at}
}

// fillGap settles the event at firstGap.
func (s *settledSet) fillGap(at tenure.Position) {
	last := s.firstGap
	for s.has(last + 1) {
		last++
	}

	if last > s.firstGap {
		at = s.ends[last]
		delete(s.ends, last)
	}

	passedWords, _ := s.locate(last + 1)
	s.bits = s.bits[min(passedWords, len(s.bits)):]
	s.firstGap = last + 1
	s.beforeGap = at
}

// addLater settles an event after firstGap.
func (s *settledSet) addLater(index int, at tenure.Position) {
	word, mask := s.locate(index)
	for len(s.bits) <= word {
		s.bits = append(s.bits, 0)
	}

	s.bits[word] |= mask

	if s.ends == nil {
		s.ends = make(map[int]tenure.Position)
	}

	delete(s.ends, index-1)
	if !s.has(index + 1) {
		s.ends[index] = at
	}
}
