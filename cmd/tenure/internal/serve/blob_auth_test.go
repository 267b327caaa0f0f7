package serve

import (
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestCheckSignedSince_RejectsOnlyEarlierDates(t *testing.T) {
	t.Parallel()
	start := time.Date(2026, 5, 1, 12, 0, 0, 0, time.UTC)

	for name, test := range map[string]struct {
		signed, now time.Duration // since start
		isRefused   bool
	}{
		"just before the start":       {-time.Millisecond, 0, true},
		"replayed much later":         {-time.Second, 10 * time.Minute, true},
		"too old for CheckDate too":   {-time.Hour, time.Second, true},
		"at the start":                {0, 0, false},
		"after the clock is set back": {-time.Hour, -time.Hour, false},
	} {
		for _, header := range []string{"X-Ms-Date", "Date"} {
			r := &http.Request{Header: http.Header{header: {start.Add(test.signed).Format(http.TimeFormat)}}}
			err := checkSignedSince(r, start, start.Add(test.now))
			require.Equal(t, test.isRefused, err != nil, "%s, in %s", name, header)
		}
	}
}
