package lost

import (
	"testing"

	"github.com/tenure-go/tenure/consumer"
)

func TestLateOwner_PutsBackAfterCompaction(t *testing.T) {
	t.Parallel()

	for name, start := range map[string]func(*site) *feed{
		"consumer":  func(s *site) *feed { return newConsumers(s, consumer.StartAtLatest) },
		"processor": newProcessors,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()

			run(t, func(s *site) {
				f := start(s)
				f.cut("b")
				f.lose()
				elapse(outage)
				f.passOldRevision()
				f.etcd.Compact()

				f.reconnect("b")
				f.requireContinues()
			})
		})
	}
}
