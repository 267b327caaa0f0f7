//go:build integration

package simulation

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/member"
	"github.com/tenure-go/tenure/internal/testkit/etcdsim"
)

// Whatever happens to the planner, a member that joins afterwards has a partition within 3 s, although the TTL is a
// minute.
func TestPlanner_IsReplacedQuickly(t *testing.T) {
	for name, inject := range map[string]func(*simulation, *actor){
		"works":              func(*simulation, *actor) {},
		"is killed":          (*simulation).kill,
		"leaves":             func(_ *simulation, a *actor) { a.stopped = true; a.stop() },
		"is disconnected":    func(_ *simulation, a *actor) { a.link.Cut(etcdsim.ToServer); a.link.Cut(etcdsim.ToClient) },
		"has a blocked log":  func(_ *simulation, a *actor) { a.orders <- member.BlockLog },
		"has silent watches": func(_ *simulation, a *actor) { a.link.SilenceWatches() },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newSimulation(t, 1)
				defer r.recorder.Stop()
				defer func() {
					for _, a := range r.actors {
						a.link.Heal()
						a.stop()
						<-a.ended
					}
				}()
				enter := func(name string) {
					r.start(&member.Config{
						OwnerID: name, Group: "local/events/members", Partitions: 12, TTL: time.Minute, CheckpointEvery: 1,
						Stream: member.Stream{Every: time.Second},
					})
				}
				owned := func(name string) (n int) {
					r.mu.Lock()
					defer r.mu.Unlock()
					for _, owner := range r.owner {
						if owner == name {
							n++
						}
					}
					return n
				}
				for _, name := range []string{"a", "b", "c", "d"} {
					enter(name)
				}
				for owned("a") != 3 || owned("b") != 3 || owned("c") != 3 || owned("d") != 3 {
					r.sleep(time.Millisecond)
				}
				planner := r.planner()
				require.NotNil(t, planner)

				inject(r, planner)
				since := r.now()
				enter("new")
				for owned("new") < 1 { // More partitions may have to wait for the release of a dead planner.
					r.sleep(time.Millisecond)
					require.Less(t, r.now()-since, 3*time.Second)
				}
				t.Logf("after %v", r.now()-since)
			})
		})
	}
}
