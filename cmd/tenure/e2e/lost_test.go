package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/internal/record"
)

// pauseAsLost writes what a process writes when it finds that etcd has lost its data. The old revision was 1.
func (s *situation) pauseAsLost(ids ...string) {
	s.t.Helper()

	s.put("control/lost", `{"revision":1}`)

	var puts []clientv3.Op
	for i, id := range ids {
		puts = append(puts, clientv3.OpPut(billingKeys+"control/pause/"+id, record.EncodeLossPause()))
		if len(puts) == 100 || i == len(ids)-1 {
			_, err := s.records.client.Txn(s.t.Context()).Then(puts...).Commit()
			require.NoError(s.t, err)

			puts = nil
		}
	}
}

// writeBackup returns an export in which these partitions are at event 10.
func writeBackup(t *testing.T, ids ...string) string {
	t.Helper()

	var lines []byte
	for _, id := range ids {
		lines = fmt.Appendf(lines, `{"group":"local/orders/billing","partition":%q,"sequence_number":10}`+"\n", id)
	}

	file := filepath.Join(t.TempDir(), "backup.jsonl")
	require.NoError(t, os.WriteFile(file, lines, 0o600))

	return file
}

// lossCases follow the advice after etcd has lost its data.
func lossCases() map[string]func(*situation) {
	return map[string]func(*situation){
		"lost checkpoints": func(s *situation) {
			s.pauseAsLost("0")

			s.follow(showGroup, "tenure checkpoint import", "FILE", writeBackup(s.t, "0"))
			s.awaitRecord("checkpoint/0", `"sequence_number":10`)

			s.follow(showGroup, "tenure partition resume")
			s.cured(showGroup, "etcd has lost its data")
		},

		"resume without a checkpoint": func(s *situation) {
			const resume = "partition resume orders/billing 0"
			s.pauseAsLost("0")

			s.follow(resume, "tenure checkpoint import", "BACKUP", writeBackup(s.t, "0"))
			require.Contains(s.t, s.output(resume), "is no longer paused")
		},
	}
}

func TestImportLost_KeepsPositionsFromLog(t *testing.T) {
	t.Parallel()
	s := newSituation(t)

	// A process that was first on the empty etcd has stored a checkpoint of partition 2 after its pause.
	s.pauseAsLost("0", "1", "2", "3")
	s.put("checkpoint/2", `{"sequence_number":90,"owner_id":"carol"}`)

	importLines := func(lines ...string) {
		file := filepath.Join(t.TempDir(), "lines.jsonl")
		require.NoError(t, os.WriteFile(file, []byte(strings.Join(lines, "\n")), 0o600))
		s.records.command("checkpoint", "import", "orders/billing", file, "--lost").require(t, exitOK)
	}

	line := func(id, rest string) string {
		return fmt.Sprintf(`{"group":"local/orders/billing","partition":%q,%s}`, id, rest)
	}

	// The log comes first, and then a backup, which is newer only for partition 3.
	importLines(line("0", `"sequence_number":48`), line("1", `"sequence_number":48`), line("3", `"sequence_number":48`))
	importLines(line("0", `"sequence_number":10`), line("1", `"absent":true`), line("2", `"sequence_number":10`),
		line("3", `"sequence_number":50`))

	for id, want := range map[string]int{"0": 48, "1": 48, "2": 10, "3": 50} {
		s.awaitRecord("checkpoint/"+id, fmt.Sprint(`"sequence_number":`, want))
	}
}

func TestPartitionResume_LostLiftsOnlyThosePauses(t *testing.T) {
	t.Parallel()
	s := newSituation(t)

	tenants := make([]string, 2000)
	for i := range tenants {
		tenants[i] = fmt.Sprint("tenant-", i)
	}

	s.pauseAsLost(tenants...)
	s.put("checkpoint/tenant-0", `{"sequence_number":10}`)
	s.put("control/pause/unpaid", `{"set_by":"ann"}`)
	s.put("control/pause/truncated", `{"failed":true}`)

	// All tenants are one finding.
	shown := s.output("group list")
	require.Equal(t, 1, strings.Count(shown, "etcd has lost its data"), shown)
	require.Contains(t, shown, "2,000 partitions are still paused")

	resumed := s.records.operate("partition resume orders/billing --lost")
	resumed.require(t, exitOK, "start over, as new ones do: tenant-1 ")
	require.Contains(t, resumed.stdout, "resumed 2,000 partitions")
	require.Less(t, len(resumed.stdout+resumed.stderr), 500)

	left, err := s.records.client.Get(t.Context(), billingKeys+"control/pause/", clientv3.WithPrefix())
	require.NoError(t, err)
	require.Len(t, left.Kvs, 2)
	require.Contains(t, s.output("partition resume orders/billing --lost"), "no partition of")

	// The operator's pause was put back without a checkpoint.
	s.records.operate("partition resume orders/billing unpaid").require(t, exitFailure, "unpaid would start over")
	s.records.operate("partition resume orders/billing --all").require(t, exitFailure, "nothing was resumed")
	s.records.operate("partition resume orders/billing unpaid --force").require(t, exitOK, "as new ones do: unpaid")

	// A pause since the loss has lost nothing.
	s.put("control/pause/new", `{"set_by":"ann","set_at":"2100-01-01T00:00:00Z"}`)
	s.records.operate("partition resume orders/billing new").require(t, exitOK)
	s.records.operate("partition resume orders/billing truncated --lost").require(t, exitUsage)
}

// A new pause would look as if it had lost nothing, and one that expires would need no resume at all.
func TestPartitionPause_KeepsPauseThatOutlivedCheckpoint(t *testing.T) {
	t.Parallel()
	s := newSituation(t)

	s.pauseAsLost()
	s.put("control/pause/unpaid", `{"set_by":"ann"}`)

	for _, flags := range []string{"--reason overdue", "--for 1h"} {
		require.Contains(t, s.output("partition pause orders/billing unpaid "+flags), "keeps its earlier pause")
		s.records.operate("partition resume orders/billing unpaid").require(t, exitFailure, "unpaid would start over")
	}
}

// An operator's pause with --for comes back as one of the loss, and the operator lifts it by name, as planned.
func TestPartitionResume_ByNameStartsNoLostPartitionOver(t *testing.T) {
	t.Parallel()
	s := newSituation(t)

	s.pauseAsLost("migrating", "imported")
	s.put("checkpoint/imported", `{"sequence_number":10}`)

	s.records.operate("partition resume orders/billing migrating").require(t, exitFailure, "migrating would start over")
	s.records.operate("partition resume orders/billing migrating --force").require(t, exitOK, "as new ones do: migrating")
	s.records.operate("partition resume orders/billing imported").require(t, exitOK)
}

func TestCommands_BlameNoOwnerForLoss(t *testing.T) {
	t.Parallel()
	s := newSituation(t)
	s.pauseAsLost("0")
	s.put("member/a", `{"owner_id":"a"}`)

	for _, line := range []string{
		"group list", showGroup, "partition list orders/billing", "partition show orders/billing 0",
		"partition pause orders/billing 0", "partition resume orders/billing --all",
		"partition pin orders/billing 0 --to a", "partition remove orders/billing 0",
	} {
		output := s.output(line)
		require.Contains(t, output, "etcd has lost its data", line)
		require.Contains(t, output, "--lost", line)
		require.NotRegexp(t, `(?i)owners? ha(s|ve) paused|by its owner|failing`, output, line)
	}

	require.True(t, record.IsLossPause([]byte(s.records.stored(billingKeys+"control/pause/0"))))
}

func TestCheckpointImport_LostMovesNoHealedPartitionBack(t *testing.T) {
	t.Parallel()
	s := newSituation(t)

	// A new process had started one of the paused partitions in the wrong place.
	s.pauseAsLost("lost", "misplaced")
	s.put("checkpoint/misplaced", `{"sequence_number":99}`)
	s.put("checkpoint/healed", `{"sequence_number":50}`)
	s.put("control/pause/unpaid", `{"set_by":"ann"}`)
	s.put("ownership/running", `{"owner_id":"a"}`)

	line := "checkpoint import orders/billing --lost " +
		writeBackup(t, "lost", "misplaced", "healed", "unpaid", "running", "departed")
	s.records.operate(line+" --force").require(t, exitUsage)
	s.records.operate(line).require(t, exitOK, "skips 2 partitions", "4 checkpoints set")

	for _, id := range []string{"lost", "misplaced", "unpaid", "departed"} {
		require.Contains(t, s.records.stored(billingKeys+"checkpoint/"+id), `"sequence_number":10`, id)
	}

	require.Contains(t, s.records.stored(billingKeys+"checkpoint/healed"), `"sequence_number":50`)
	require.Empty(t, s.records.stored(billingKeys+"checkpoint/running"))

	// Once they are resumed, a second import finds nothing to do.
	s.records.operate("partition resume orders/billing --lost").require(t, exitOK, "")
	s.records.operate(line).require(t, exitOK, "skips 6 partitions", "0 checkpoints set")
}

func TestCheckpointImport_LostRestoresResultsOfJob(t *testing.T) {
	t.Parallel()
	s := newSituation(t)

	s.put("control/kind", `{"kind":"job"}`)
	s.put("control/partitions", `{"partitions":["0","1"]}`)
	s.put("checkpoint/0", `{"offset":"","finished":true}`)
	s.put("control/finished/0", `{}`)
	s.put("control/finished/1", `{"failed":true,"error":"exit status 3"}`)

	backup := filepath.Join(t.TempDir(), "backup.jsonl")
	s.records.operate("checkpoint export orders/billing "+backup).require(t, exitOK, "written")

	_, err := s.records.client.Delete(t.Context(), billingKeys, clientv3.WithPrefix())
	require.NoError(t, err)
	s.pauseAsLost("0", "1")

	s.records.operate("checkpoint import orders/billing --lost "+backup).require(t, exitOK, "set")
	require.NotContains(t, s.output("partition resume orders/billing --lost"), "start over")
	require.Contains(t, s.output("group list"), "1 of 2 parts done, 1 FAILED")
}

func TestGroupShow_ReportsFencingTokensThatWentBack(t *testing.T) {
	t.Parallel()
	s := newSituation(t)

	// The old etcd had been restored twice.
	s.put("ownership/0", `{"owner_id":"a"}`)
	s.put("control/lost", `{"revision":2000000812}`)
	require.Contains(t, s.output(showGroup), "RESTORES=3")

	// If the new etcd has passed the old revision, the owner still has its low token.
	owned, err := s.records.client.Get(t.Context(), billingKeys+"ownership/0")
	require.NoError(t, err)
	s.put("control/lost", fmt.Sprintf(`{"revision":%d}`, owned.Kvs[0].ModRevision))
	require.Contains(t, s.output(showGroup), "RESTORES=1")

	s.put("ownership/0", `{"owner_id":"b"}`)
	require.NotContains(t, s.output(showGroup), "fencing tokens")
}

func TestGroupDelete_RemovesRecordOfLoss(t *testing.T) {
	t.Parallel()
	s := newSituation(t)
	s.pauseAsLost("0")

	output := s.output("group delete orders/billing")
	require.Empty(t, s.records.stored(billingKeys+"control/lost"), output)
}
