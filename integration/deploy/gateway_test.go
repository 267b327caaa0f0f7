package deploy

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/integration/internal/hubsim"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// A fleet of SDK clients has no members. Each panel has data for it, unless its row says that it needs them.
func TestDashboard_HasDataForGateways(t *testing.T) {
	etcd := etcdtest.Start(t)
	endpoints := strings.Join(etcd.Endpoints(), ",")
	t.Setenv("EVENTHUB_CONNECTION_STRING", hubsim.Start(t, hubsim.Options{Partitions: 1, Events: 9}).ConnectionString())
	claimAsSDKClient(t, etcd)

	key := filepath.Join(t.TempDir(), "key")
	require.NoError(t, os.WriteFile(key, []byte(strings.Repeat("a2V5", 16)), 0o600))

	gateway := scrape(t, "tenure_checkpoints_total", build(t), "serve", "--endpoints", endpoints,
		"--start", "earliest", "--blob-listen", "127.0.0.1:0", "--account-key-file", key)
	monitor := scrape(t, "tenure_monitor_partition_lag_events", build(t), "monitor", "--endpoints", endpoints)
	require.Contains(t, monitor, "process_start_time_seconds", "TenureMonitorGone needs it")
	series := steadySeries(t, "gateway", gateway) + steadySeries(t, "monitor", monitor)

	var dashboard struct {
		Panels []struct {
			Title, Type string
			Targets     []struct{ Expr string }
		}
	}
	text, err := os.ReadFile("../../deploy/chart/files/dashboard.json")
	require.NoError(t, err)
	require.NoError(t, json.Unmarshal(text, &dashboard))

	variables := strings.NewReplacer("$__rate_interval", "5m", "$__range", "5m", "$group", "localhost/orders/billing")
	var row string
	for _, panel := range dashboard.Panels {
		if panel.Type == "row" {
			row = panel.Title
		}

		if strings.HasSuffix(row, "(needs members)") {
			continue
		}

		for _, target := range panel.Targets {
			found, _ := evaluate(t, series, variables.Replace(target.Expr), 2*time.Minute)
			require.NotEmpty(t, found, "%s: %s", panel.Title, target.Expr)
		}
	}
}

// claimAsSDKClient calls the store as a gateway does for its client.
func claimAsSDKClient(t *testing.T, etcd *etcdtest.Cluster) {
	t.Helper()
	store, err := etcdstore.NewCheckpointStore(t.Context(), etcd.Client(t), nil)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, store.Close(context.WithoutCancel(t.Context()))) })

	group := tenure.Group{Namespace: "localhost", Stream: "orders", Name: "billing"}
	_, err = store.ClaimOwnership(t.Context(), []tenure.Ownership{{Group: group, PartitionID: "0", OwnerID: "client"}})
	require.NoError(t, err)

	checkpoint := tenure.Checkpoint{Group: group, PartitionID: "0", Position: tenure.At(3)}
	require.NoError(t, store.UpdateCheckpoint(t.Context(), checkpoint))
}

// steadySeries repeats a scrape for two minutes.
func steadySeries(t *testing.T, instance string, families map[string]*dto.MetricFamily) string {
	t.Helper()
	var series strings.Builder

	for _, family := range families {
		samples, err := expfmt.ExtractSamples(&expfmt.DecodeOptions{}, family)
		require.NoError(t, err)

		for _, sample := range samples {
			sample.Metric["instance"] = model.LabelValue(instance)
			fmt.Fprintf(&series, "  %v %[2]v %[2]v %[2]v\n", sample.Metric, sample.Value)
		}
	}

	return series.String()
}
