package e2e

import (
	"testing"

	"github.com/stretchr/testify/require"
)

const invoiceKeys = "/tenure/v1/local/invoices/may/"

// seeJob stores the job invoices/may. Its part "asia" has failed before its first checkpoint, "eu" is done, and "us"
// has not started. An operator has removed "old".
func seeJob(t *testing.T) *seen {
	t.Helper()

	s := see(t)
	s.put(invoiceKeys+"control/kind", `{"kind":"job"}`)
	s.put(invoiceKeys+"control/finished/asia", `{"reason":"","failed":true,"error":"no bank account"}`)
	s.put(invoiceKeys+"control/attempts/asia", `{"count":1,"error":"no bank account","permanent":true}`)
	s.put(invoiceKeys+"checkpoint/eu", `{"sequence_number":3,"finished":true}`)
	s.put(invoiceKeys+"control/finished/eu", `{}`)
	s.put(invoiceKeys+"checkpoint/old", `{"sequence_number":1}`)
	s.put(invoiceKeys+"control/partitions", `{"partitions":["asia","eu","us"]}`)

	return s
}

func TestCheckpointImport_RestoresWholeJob(t *testing.T) {
	t.Parallel()
	s := seeJob(t)
	before := s.recordsOf("local/invoices/may")

	deleted := s.succeed("group delete local/invoices/may")
	require.NotContains(t, deleted.stderr, "cannot restore")

	imported := s.succeed("checkpoint import invoices/may " + fileWith(t, deleted.stdout))
	imported.require(t, exitOK, "3 checkpoints set, 0 deleted, 1 unchanged", "now has 3 parts")

	require.Equal(t, before, s.recordsOf("local/invoices/may"))
	require.Contains(t, s.succeed("partition list invoices/may").stdout, "no bank account")
}

func TestCheckpointImport_RenamedJobKeepsKindAndParts(t *testing.T) {
	t.Parallel()
	s := seeJob(t)
	export := fileWith(t, s.succeed("checkpoint export invoices/may").stdout)

	s.succeed("checkpoint import invoices/renamed --any-group " + export)

	require.Equal(t, s.recordsOf("local/invoices/may"), s.recordsOf("local/invoices/renamed"))
}

func TestCheckpointImport_NamedPartsBecomeJob(t *testing.T) {
	t.Parallel()
	s := seeJob(t)
	export := fileWith(t, s.succeed("checkpoint export invoices/may").stdout)

	s.succeed("checkpoint import invoices/some --any-group " + export + " asia eu")

	require.JSONEq(t, `{"partitions":["asia","eu"]}`, s.stored("/tenure/v1/local/invoices/some/control/partitions"))
}

// With a list, the group would no longer be new, and partitions that the file lacks would start at their first event.
func TestCheckpointImport_GivesStreamItsKindButNoList(t *testing.T) {
	t.Parallel()
	s := see(t)

	// The line changes no checkpoint, so the kind cannot be written together with one.
	line := fileWith(t, `{"group":"local/tenants/sync","partition":"a","absent":true,"kind":"stream"}`)
	s.succeed("checkpoint import tenants/sync "+line).require(t, exitOK, "once a member lists them: a\n")

	require.Equal(t, map[string]map[string]any{"control/kind": {"kind": "stream"}}, s.recordsOf("local/tenants/sync"))
}

func TestCheckpointImport_NewListMakesNoPartLookRemoved(t *testing.T) {
	t.Parallel()
	s := see(t)
	s.put(invoiceKeys+"checkpoint/eu", `{"sequence_number":5}`)

	s.succeed("checkpoint import invoices/may " +
		fileWith(t, `{"group":"local/invoices/may","partition":"us","sequence_number":7,"kind":"job"}`))

	s.succeed("checkpoint delete invoices/may --removed").require(t, exitOK, "0 deleted")
}

func TestCheckpointImport_NamesPartsThatExistingJobLacks(t *testing.T) {
	t.Parallel()
	s := seeJob(t)
	export := fileWith(t, s.succeed("checkpoint export invoices/may").stdout)

	// An operator removes a part after the export. It must not come back.
	s.succeed("partition remove invoices/may asia")
	s.succeed("checkpoint import invoices/may "+export).require(t, exitOK, "once its source lists them: asia\n")

	require.JSONEq(t, `{"partitions":["eu","us"]}`, s.stored(invoiceKeys+"control/partitions"))
}

func TestCheckpointImport_DryRunRestoresNoList(t *testing.T) {
	t.Parallel()
	s := seeJob(t)
	export := fileWith(t, s.succeed("group delete local/invoices/may").stdout)

	s.succeed("checkpoint import invoices/may --dry-run " + export)

	require.Empty(t, s.recordsOf("local/invoices/may"))
}

func TestExport_CountsWhatItDoesNotHold(t *testing.T) {
	t.Parallel()
	s := see(t)
	s.put(billingKeys+"skipped/0/7", `{"error":"no database"}`)
	s.put(billingKeys+"control/stuck-after", `{"never":true}`)

	s.succeed("checkpoint export orders/billing").require(t, exitOK,
		"cannot restore them: 1 pause, 1 pin, 1 cordon, 1 record of a skipped event, the limit of stuck-after\n")
}
