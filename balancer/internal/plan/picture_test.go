package plan

import (
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

var picture = flag.String("picture", "", "file for the picture of a day of eight pods")

// TestPicture draws a day of eight pods that share 32 partitions, by count and by load. The keys are skewed, the load
// varies over the day, and one key adds 5 % from nine to five.
func TestPicture(t *testing.T) {
	if *picture == "" {
		t.Skip("go test -run TestPicture ./balancer/internal/plan -picture docs/pictures/load.svg draws it")
	}
	const width, height, left, top = 400, 200, 60, 50 // of one of the two diagrams, and where the first one is
	const eve = 2 * hour                              // the fleets settle before
	s := stream{"", 32, eve + day, always(8), func(minute int, keys []float64) []float64 {
		minute -= eve
		events := streams[2].events(minute-6*hour, keys)
		if minute >= 9*hour && minute < 17*hour {
			events = slices.Clone(events)
			events[0] += 0.05 * perPartition * 32
		}
		return events
	}, nil, 0}
	const most = 2 * perPartition * 32 / 8 // events per minute at the top of the diagram
	var svg strings.Builder
	draw := func(format string, values ...any) { _, _ = fmt.Fprintf(&svg, format+"\n", values...) }
	draw(`<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 940 310" font-family="sans-serif" font-size="13">`)
	draw(`<rect width="940" height="310" fill="white"/>`)
	for i, by := range []struct {
		name string
		rule rule
	}{{"Shared by count", sharedByCount()}, {"Shared by load", sharedByLoad()}} {
		x0 := left + i*(width+60)
		at := func(minute int, load float64) (x, y float64) {
			return float64(x0) + float64(minute*width)/day, top + height*(1-load/most)
		}
		for n := range 5 {
			x, y := at(0, float64(n)*most/4)
			draw(`<path d="M%.0f,%.0fh%d" stroke="#ddd"/>`, x, y, width)
			draw(`<text x="%.0f" y="%.0f" text-anchor="end" fill="#555">%.0f</text>`, x-8, y+4, float64(n)*most/4/60)
		}
		for n := range 5 {
			x, _ := at(n*6*hour, 0)
			draw(`<text x="%.0f" y="%d" text-anchor="middle" fill="#555">%d:00</text>`, x, top+height+20, 6*n)
		}
		load := s.run(9, by.rule).load[eve:]
		busiest, peak := 0, 0.0
		for _, pods := range load {
			if most := slices.Max(pods); most > peak {
				busiest, peak = slices.Index(pods, most), most
			}
		}
		line := func(pod int, style string) {
			var points []string
			for minute := 0; minute < day; minute += 5 {
				x, y := at(minute, load[minute][pod])
				points = append(points, fmt.Sprintf("%.1f,%.1f", x, y))
			}
			draw(`<polyline points="%s" fill="none" %s/>`, strings.Join(points, " "), style)
		}
		for pod := range 8 {
			line(pod, `stroke="#7aa6c2" stroke-width="1.5"`)
		}
		line(busiest, `stroke="#c0392b" stroke-width="2.5"`)
		draw(`<text x="%d" y="20" font-size="15" font-weight="bold">%s</text>`, x0, by.name)
		draw(`<text x="%d" y="38" fill="#c0392b">the busiest of eight pods has up to %.0f events a second</text>`,
			x0, peak/60)
	}
	draw(`<text x="%d" y="300" fill="#555">Events a second of each pod. From 9:00 to 17:00 one key brings 5 %% more.`+
		`</text>`, left)
	draw(`</svg>`)
	require.NoError(t, os.WriteFile(*picture, []byte(svg.String()), 0o600))
}
