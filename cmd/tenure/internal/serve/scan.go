package serve

import (
	"strconv"
	"strings"

	"github.com/go-json-experiment/json/jsontext"
)

// scanUpdate is the fast path for a methodUpdate call as the Python and JavaScript packages send it: fields in order,
// no white space, and no escapes. It is six times as fast as [parse] and [decodeStrictly], which decode all other
// lines. A client can send tens of thousands of checkpoints per second.
func scanUpdate(line []byte) (id jsontext.Value, p updateParams, ok bool) {
	s := scanner{rest: string(line)}
	if !s.skip(`{"jsonrpc":"2.0","id":`) {
		return nil, p, false
	}

	digits := s.digits()

	c := &p.Checkpoint
	s.expect(`,"method":"update_checkpoint","params":{"checkpoint":{`)
	c.Namespace = s.text(`"fully_qualified_namespace":"`)
	c.EventHub = s.text(`,"eventhub_name":"`)
	c.ConsumerGroup = s.text(`,"consumer_group":"`)
	c.PartitionID = s.text(`,"partition_id":"`)

	if s.skip(`,"sequence_number":`) {
		c.SequenceNumber = new(number(s.integer()))
	}

	if s.skip(`,"offset":`) {
		c.Offset = new(s.text(`"`))
	}

	s.expect("}")
	if s.skip(`,"timeout_ms":`) {
		p.TimeoutMS = s.integer()
	}

	s.expect("}}\n")

	return jsontext.Value(digits), p, !s.unusual && s.rest == ""
}

// scanner consumes a line from left to right.
type scanner struct {
	rest    string
	unusual bool // the line does not fit the fast path
}

// skip consumes text if it comes next, and reports whether it did.
func (s *scanner) skip(text string) (found bool) {
	s.rest, found = strings.CutPrefix(s.rest, text)
	return found
}

// expect consumes text, which must come next.
func (s *scanner) expect(text string) {
	if !s.skip(text) {
		s.unusual = true
	}
}

// text consumes start, which ends with a quotation mark, and the rest of a string. It returns the string.
func (s *scanner) text(start string) string {
	s.expect(start)

	n := 0
	for n < len(s.rest) && isPlain(s.rest[n]) {
		n++
	}

	text := s.rest[:n]
	s.rest = s.rest[n:]
	s.expect(`"`)

	return text
}

// isPlain reports whether a byte is printable ASCII that stands for itself in a JSON string.
func isPlain(b byte) bool { return b >= ' ' && b <= '~' && b != '"' && b != '\\' }

// digits consumes a non-negative integer, and returns its digits.
func (s *scanner) digits() string {
	n := 0
	for n < len(s.rest) && s.rest[n] >= '0' && s.rest[n] <= '9' {
		n++
	}

	digits := s.rest[:n]
	s.rest = s.rest[n:]

	// JSON has no leading zeros.
	hasLeadingZero := n > 1 && digits[0] == '0'
	if n == 0 || hasLeadingZero {
		s.unusual = true
	}

	return digits
}

func (s *scanner) integer() int64 {
	n, err := strconv.ParseInt(s.digits(), 10, 64)
	if err != nil {
		s.unusual = true
	}

	return n
}
