package demo

import (
	"fmt"
	"strings"
	"time"

	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
)

// report locks the mutex, and returns a table of the results, and whether all checks passed. The table fits into 80
// columns.
func (t *tracker) report() (table string, passed bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	var out strings.Builder
	problems := t.problems
	expectf := func(ok bool, format string, values ...any) {
		if !ok {
			problems = append(problems, fmt.Sprintf(format, values...))
		}
	}

	fmt.Fprintf(&out, "  %-30s %10s %10s %9s %10s\n", "", "partitions", "had to", "", "events")
	fmt.Fprintf(&out, "  %-30s %10s %10s %9s %10s\n", "what happened", "moved", "move", "took", "repeated")

	plannedRepeats := 0
	crashRepeats := 0
	for _, p := range t.phases {
		moved := "-"
		mustMove := "-"
		if p.mustMove > 0 {
			moved = screen.Number(p.moved)
			mustMove = screen.Number(p.mustMove)
			expectf(p.moved == p.mustMove, "%s: %s moved, and %d had to", p.what,
				screen.Count(p.moved, "partition", "partitions"), p.mustMove)
		}

		if p.planned {
			plannedRepeats += p.repeated
			expectf(p.repeated == 0, "%s: %s repeated by a planned change", p.what,
				screen.Count(p.repeated, "event was", "events were"))
		} else {
			crashRepeats += p.repeated
		}

		fmt.Fprintf(&out, "  %-30s %10s %10s %9s %10s\n",
			p.what, moved, mustMove, shortDuration(p.duration), screen.Number(p.repeated))
	}

	appended := 0
	lost := 0
	for _, p := range t.partitions {
		appended += len(p.events)
		lost += len(p.events) - p.printed
	}

	expectf(lost == 0, "%s lost", screen.Count(lost, "event was", "events were"))

	wrongStarts := 0
	for _, s := range t.starts {
		if !t.claims[s] {
			wrongStarts++
			expectf(false, "%s began partition %s at event %d, but had not claimed it with a checkpoint there",
				s.member, s.partition, s.event)
		}
	}

	check := func(what string, n int, ok bool, note string) {
		verdict := "ok"
		if !ok {
			verdict = "WRONG"
		}

		line := fmt.Sprintf("  %-30s %10s   %-5s %s", what, screen.Number(n), verdict, note)
		fmt.Fprintln(&out, strings.TrimRight(line, " "))
	}

	fmt.Fprintf(&out, "\n  %-30s %10s\n", "events appended to the stream", screen.Number(appended))
	check("lost", lost, lost == 0, "")
	check("repeated by planned changes", plannedRepeats, plannedRepeats == 0, "")
	check("repeated by crashes", crashRepeats, wrongStarts == 0, "all after their checkpoints")
	check("late checkpoints rejected", len(t.late)-t.accepted, t.accepted == 0, fmt.Sprintf("%d accepted", t.accepted))

	for _, text := range problems {
		fmt.Fprintf(&out, "\n  WRONG: %s", text)
	}

	return out.String(), len(problems) == 0
}

// shortDuration formats a duration in seconds with one decimal, or in milliseconds if it is shorter than 100 ms.
func shortDuration(d time.Duration) string {
	if d < 100*time.Millisecond {
		return fmt.Sprintf("%d ms", d.Milliseconds())
	}

	return fmt.Sprintf("%.1f s", d.Seconds())
}
