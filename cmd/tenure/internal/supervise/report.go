package supervise

import (
	"errors"
	"fmt"
	"strings"

	"github.com/go-json-experiment/json"
	"github.com/go-json-experiment/json/jsontext"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
	"github.com/tenure-go/tenure/internal/record"
)

// report is a line from descriptor 3.
type report struct {
	at   tenure.Position // zero if the line only reports completion
	done bool
}

// parseReport parses a line from descriptor 3. It rejects unknown fields, because a misspelled name would otherwise
// store a checkpoint without that field.
func parseReport(line []byte) (report, error) {
	found, err := record.Decode[struct {
		SequenceNumber *int64         `json:"sequence_number"`
		Offset         *record.Offset `json:"offset"`
		Done           bool           `json:"done"`
	}](line)
	r := report{done: found.Done}
	if found.SequenceNumber != nil {
		r.at = tenure.At(*found.SequenceNumber)
	}
	if found.Offset != nil {
		r.at = r.at.WithOffset(string(*found.Offset))
	}
	var all map[string]jsontext.Value
	_ = json.Unmarshal(line, &all) // Decode has already reported any error.
	delete(all, "sequence_number")
	delete(all, "offset")
	delete(all, "done")
	for name := range all {
		err = fmt.Errorf("unknown field %s", name)
	}
	switch {
	case err != nil:
	case r.at.IsZero() && !r.done:
		err = errors.New("neither sequence_number nor offset")
	case strings.ContainsRune(r.at.Offset(), 0):
		err = errors.New("the offset contains a NUL character, which cannot be passed to the next worker in its environment")
	}
	if err != nil { // The text ends up in logs and answers.
		return report{}, fmt.Errorf(`%.250s; write an object such as {"sequence_number":7,"offset":"1234"}`,
			screen.Printable(err.Error()))
	}
	return r, nil
}
