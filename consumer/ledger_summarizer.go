package consumer

import (
	"fmt"
	"sync"
	"time"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/driver"
	"github.com/tenure-go/tenure/internal/record/ledger"
	"github.com/tenure-go/tenure/internal/record/seqset"
)

// summarizer computes the summary of a ledger's record that each checkpoint carries. The member may ask for the last
// checkpoint after the ledger is closed, so the summarizer keeps the last record that it has read.
//
// Positions alone cannot reveal a restore. The record is also behind the checkpoint after a skip, a start at the latest
// event, or a forward reset. The consumer makes the comparison, so that a ledger need not know about any of those.
type summarizer struct {
	// These are set before the delivery begins, and are copied into each summary.
	rewound   time.Time
	missing   time.Time
	recreated bool
	former    []ledger.Summary

	// mu guards the next three fields. It is held while source runs, so that the ledger is not closed meanwhile.
	mu     sync.Mutex
	source func() driver.Record // nil unless the ledger has resumed and is open
	record driver.Record        // the latest result of source
	err    error                // set for good once source has panicked or returned an invalid record
}

// attach sets the function that returns the ledger's record.
func (s *summarizer) attach(source func() driver.Record) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.source = source
}

// detach saves the final record of a ledger that is about to be closed.
func (s *summarizer) detach() {
	_, _, _ = s.read() // read also saves the error.
	s.attach(nil)
}

// read returns the ledger's record, and its validated ranges. Both are empty if no ledger was attached.
func (s *summarizer) read() (driver.Record, []seqset.Range, error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.source != nil && s.err == nil {
		s.err = protect(func() error {
			s.record = s.source()
			return nil
		})
	}

	applied := make([]seqset.Range, len(s.record.Applied))
	last := int64(-1)
	for i, r := range s.record.Applied {
		if r.From <= last || r.To < r.From {
			s.err = fmt.Errorf("range %v follows %d: want ascending ranges from 0 on that do not overlap", r, last)
		}

		applied[i] = r
		last = r.To
	}

	if s.err != nil {
		return driver.Record{}, nil, fmt.Errorf("get the ledger's record: %w", s.err)
	}

	return s.record, applied, nil
}

// summarize returns the encoded summary for a checkpoint at the given position.
func (s *summarizer) summarize(at tenure.Position, lastEvent int64) (string, error) {
	record, applied, err := s.read()
	if err != nil {
		return "", err
	}

	position := at.SequenceNumber()
	return ledger.Summary{
		Record:     record.ID,
		Generation: record.Generation,
		Applied:    ledger.Summarize(applied, max(position, lastEvent)),
		LastEvent:  lastEvent,
		At:         position,
		Rewound:    s.rewound,
		Missing:    s.missing,
		Recreated:  s.recreated,
		Former:     s.former,
	}.Encode(), nil
}
