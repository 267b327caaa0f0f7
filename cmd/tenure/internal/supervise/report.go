package supervise

import (
	"bytes"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
	"github.com/tenure-go/tenure/internal/record"
)

// report is a line from descriptor 3.
type report struct {
	at      tenure.Position // zero if the line only reports how the worker ends
	done    bool            // the worker has finished its part
	failure *failure        // nil unless the line announces one
}

// reportFields are the fields of a line.
type reportFields struct {
	SequenceNumber *int64         `json:"sequence_number"`
	Offset         *record.Offset `json:"offset"`
	Done           bool           `json:"done"`
	Failed         string         `json:"failed"`
	Error          string         `json:"error"`
	RetryAfter     float64        `json:"retry_after"` // seconds
}

// parseReport parses a line from descriptor 3.
func parseReport(line []byte) (report, error) {
	r, err := decodeReport(line)
	if err == nil {
		return r, nil
	}

	example := `{"sequence_number":7,"offset":"1234"}`
	if mentionsFailure(line) {
		example = `{"failed":"permanent","error":"why"} or {"failed":"transient","retry_after":60}`
	}

	// The text ends up in logs and responses.
	return report{}, fmt.Errorf("%.250s; write an object such as %s", screen.Printable(err.Error()), example)
}

func mentionsFailure(line []byte) bool { return bytes.Contains(line, []byte(`"failed"`)) }

func decodeReport(line []byte) (r report, _ error) {
	// record.Decode ignores unknown fields. If a worker misspelled a name, we would store its checkpoint without that
	// field. So check the names first, and leave syntax errors to Decode.
	var all map[string]jsontext.Value
	_ = json.Unmarshal(line, &all)
	for name := range all {
		if !slices.Contains([]string{"sequence_number", "offset", "done", "failed", "error", "retry_after"}, name) {
			return r, fmt.Errorf("unknown field %s", name)
		}
	}

	found, err := record.Decode[reportFields](line)
	if err != nil {
		return r, err
	}

	if err := found.checkFailure(); err != nil {
		return r, err
	}

	r = report{done: found.Done, failure: found.failure()}
	if found.SequenceNumber != nil {
		r.at = tenure.At(*found.SequenceNumber)
	}

	if found.Offset != nil {
		r.at = r.at.WithOffset(string(*found.Offset))
	}

	statesEnd := r.done || r.failure != nil
	switch {
	case r.at.IsZero() && !statesEnd:
		return r, errors.New("neither sequence_number nor offset")
	case strings.ContainsRune(r.at.Offset(), 0):
		return r, errors.New("the offset contains a NUL character, which cannot be passed to the next worker in its " +
			"environment")
	}

	return r, nil
}

// The values of the field "failed".
const (
	failedPermanent = "permanent"
	failedTransient = "transient"
)

// maxRetryAfter is the highest value of the field "retry_after": a year. More is probably a timestamp.
const maxRetryAfter = 365 * 24 * 60 * 60

// checkFailure returns an error unless the fields that describe a failure fit together.
func (f *reportFields) checkFailure() error {
	switch {
	case !slices.Contains([]string{"", failedPermanent, failedTransient}, f.Failed):
		return fmt.Errorf(`failed is %.40q, want "permanent" or "transient"`, f.Failed)
	case f.Failed != "" && f.Done:
		return errors.New("the line has both done and failed")
	case f.Failed == "" && f.Error != "":
		return errors.New(`error needs "failed":"permanent" or "failed":"transient"`)
	case f.Failed != failedTransient && f.RetryAfter != 0:
		return errors.New(`retry_after needs "failed":"transient"`)
	case f.RetryAfter < 0 || f.RetryAfter > maxRetryAfter:
		return fmt.Errorf("retry_after is %v, want 0 to %d seconds", f.RetryAfter, maxRetryAfter)
	}

	return nil
}

// failure returns the failure that the fields describe, or nil.
func (f *reportFields) failure() *failure {
	if f.Failed == "" {
		return nil
	}

	return &failure{kind: f.Failed, text: f.Error, retryAfter: time.Duration(f.RetryAfter * float64(time.Second))}
}

// failure is a failure that the worker of a job announces before it exits.
type failure struct {
	kind       string // the field "failed", or empty if the line was invalid
	text       string // may be empty
	retryAfter time.Duration
}

// classify returns err with the class of the failure.
func (f *failure) classify(err error) error {
	switch {
	case f.kind == failedPermanent:
		return tenure.Permanent(err)
	case f.retryAfter > 0:
		return tenure.RetryAfter(f.retryAfter, err)
	case f.kind == failedTransient:
		return tenure.Transient(err)
	}

	return err
}
