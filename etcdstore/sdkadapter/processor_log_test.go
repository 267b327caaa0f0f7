package sdkadapter

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit"
)

func TestProcessor_LogOfEmptyEtcdHasEachFieldOnce(t *testing.T) {
	runSite(t, 1, func(s *site) {
		s.hub.add(10)
		alice := s.start("alice")
		s.handle(alice.next(), 0, 9)

		s.etcd.Stop()
		elapse(15 * time.Second)
		s.etcd.RestoreWithBump(s.empty, 0)
		s.etcd.Start()
		elapse(patience)

		require.NotZero(t, alice.logs.FilterMessageSnippet("checkpoints put back").FilterFieldKey("group").Len())
		testkit.RequireFieldsOnce(t, alice.logs)
	})
}
