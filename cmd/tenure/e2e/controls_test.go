package e2e

import (
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

const (
	// controls are DEL, a C1 control, a bidirectional override and an isolate. JSON allows them all unescaped.
	controls        = "\x7f\u009b\u202e\u2066"
	escapedControls = `\u007f\u009b\u202e\u2066`
)

func TestPeek_EscapesControls(t *testing.T) {
	t.Parallel()
	dir := folderWith(t, map[string]string{"a": controls + "\nonly DEL\x7f in ASCII\n"})

	r := command(t, nil, "peek", "--source", "files:"+dir)
	r.require(t, exitOK)
	require.Contains(t, r.stdout, `"body":"`+escapedControls+`"`)
	require.Contains(t, r.stdout, `"body":"only DEL\u007f in ASCII"`)
}

// Another program has written a checkpoint whose partition ID and offset contain controls.
func TestCommands_PrintNoControls(t *testing.T) {
	t.Parallel()
	etcd := etcdtest.Start(t)
	store, err := etcdstore.NewWithKeeper(etcd.Client(t), nil, &etcdstore.Options{Logger: zap.NewNop()})
	require.NoError(t, err)
	defer func() { require.NoError(t, store.Close(t.Context())) }()

	require.NoError(t, store.SetCheckpoint(t.Context(), tenure.Checkpoint{
		Group:       tenure.Group{Namespace: "ns", Stream: "orders", Name: "billing"},
		PartitionID: "foreign" + controls,
		Position:    tenure.At(1).WithOffset("foreign" + controls),
	}))

	environment := map[string]string{"TENURE_ENDPOINTS": etcd.Endpoints()[0]}
	r := command(t, environment, "__complete", "partition", "show", "ns/orders/billing", "")
	r.require(t, exitOK)
	require.NotContains(t, r.stdout, "foreign")

	for _, args := range [][]string{
		{"partition", "list", "orders/billing"},
		{"checkpoint", "list", "orders/billing", "-o", "json"},
		{"checkpoint", "export", "orders/billing", "-"},
		{"checkpoint", "delete", "ns/orders/billing", "--all"},
	} {
		r := command(t, nil, append(args, "--endpoints", etcd.Endpoints()[0])...)
		r.require(t, exitOK)
		require.Contains(t, r.stdout, "foreign", args)
		for _, control := range controls {
			require.NotContains(t, r.stdout+r.stderr, string(control), args)
		}
	}
}
