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

func (s *scanner) expect(text string) { s.unusual = !s.skip(text) || s.unusual }

// text consumes start, which ends with a quotation mark, and the rest of a string. It returns the string.
func (s *scanner) text(start string) string {
	s.expect(start)
	n := 0
	for n < len(s.rest) && s.rest[n] >= ' ' && s.rest[n] <= '~' && s.rest[n] != '"' && s.rest[n] != '\\' {
		n++
	}

	text := s.rest[:n]
	s.rest = s.rest[n:]
	s.expect(`"`)
	return text
}

// digits consumes a non-negative integer, and returns its digits.
func (s *scanner) digits() string {
	n := 0
	for n < len(s.rest) && s.rest[n] >= '0' && s.rest[n] <= '9' {
		n++
	}

	digits := s.rest[:n]
	s.rest = s.rest[n:]

	// JSON has no leading zeros.
	s.unusual = s.unusual || n == 0 || n > 1 && digits[0] == '0'
	return digits
}

func (s *scanner) integer() int64 {
	n, err := strconv.ParseInt(s.digits(), 10, 64)
	s.unusual = s.unusual || err != nil
	return n
}
