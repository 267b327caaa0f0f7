package consumercmd

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestSecrets_WorkersGetNoPasswords(t *testing.T) {
	t.Parallel()
	kept := []string{"PATH=/bin", "TENURE_USER=ann", "EVENTHUB_CONNECTION_STRING=x"}
	require.Equal(t, kept, withoutPasswords(append([]string{
		"TENURE_PASSWORD=x", "ETCDCTL_PASSWORD=x", "ETCDCTL_USER=ann:x",
	}, kept...)))
}
