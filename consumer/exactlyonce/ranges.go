package exactlyonce

import (
	"fmt"
	"slices"
	"sort"
	"strconv"
	"strings"

	"github.com/tenure-go/tenure/internal/record/seqset"
)

// merge adds more to the sorted, disjoint ranges, and returns the union. It modifies ranges.
func merge(ranges []seqset.Range, more ...seqset.Range) []seqset.Range {
	for _, r := range more {
		// ranges[first:end] are those that overlap or adjoin r. They are replaced by their union with r.
		first := sort.Search(len(ranges), func(i int) bool { return ranges[i].To >= r.From-1 })
		end := first
		for end < len(ranges) && ranges[end].From-1 <= r.To {
			r = seqset.Range{From: min(r.From, ranges[end].From), To: max(r.To, ranges[end].To)}
			end++
		}

		ranges = slices.Replace(ranges, first, end, r)
	}

	return ranges
}

// multirange formats ranges as Postgres input, such as "{[1,3],[7,7]}".
func multirange(ranges []seqset.Range) string {
	text := append(make([]byte, 0, 2+24*len(ranges)), '{')
	for i, r := range ranges {
		if i > 0 {
			text = append(text, ',')
		}

		text = append(text, '[')
		text = strconv.AppendInt(text, r.From, 10)
		text = append(text, ',')
		text = strconv.AppendInt(text, r.To, 10)
		text = append(text, ']')
	}

	return string(append(text, '}'))
}

// parseMultirange parses a multirange in Postgres's output format, such as "{[1,4),[7,8)}".
func parseMultirange(text string) ([]seqset.Range, error) {
	var ranges []seqset.Range
	for part := range strings.SplitSeq(strings.Trim(text, "{}"), "),") {
		if part == "" {
			continue
		}

		var r seqset.Range
		if _, err := fmt.Sscanf(strings.TrimSuffix(part, ")"), "[%d,%d", &r.From, &r.To); err != nil {
			return nil, fmt.Errorf("read the record of events: unexpected range %q", part)
		}

		// Postgres excludes the upper bound, and a Range includes it.
		r.To--
		ranges = append(ranges, r)
	}

	return ranges, nil
}
