package e2e

import (
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/cli/rootcmd"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/record/seqset"
)

// fileWith returns the name of a new file.
func fileWith(t *testing.T, text string) string {
	t.Helper()
	name := filepath.Join(t.TempDir(), "lines.jsonl")
	require.NoError(t, os.WriteFile(name, []byte(text), 0o600))
	return name
}

// succeed runs a command line that must succeed.
func (s *seen) succeed(line string) result {
	s.t.Helper()
	r := s.command(strings.Fields(line)...)
	r.require(s.t, exitOK)
	return r
}

// recordsOf returns the values of a group's keys, without the fields that describe the latest write of a checkpoint.
func (s *seen) recordsOf(group string) map[string]map[string]any {
	s.t.Helper()
	prefix := "/tenure/v1/" + group + "/"
	found, err := s.client.Get(s.t.Context(), prefix, clientv3.WithPrefix())
	require.NoError(s.t, err)

	all := make(map[string]map[string]any)
	for _, kv := range found.Kvs {
		var fields map[string]any
		require.NoError(s.t, json.Unmarshal(kv.Value, &fields))

		key := strings.TrimPrefix(string(kv.Key), prefix)
		if strings.HasPrefix(key, "checkpoint/") {
			delete(fields, "owner_id")
			delete(fields, "last_modified_time")
			delete(fields, "write_id")
		}

		// Once it exists, the list of abandoned partitions stays, even if it is empty.
		if key == "control/abandoned" && assert.ObjectsAreEqual([]any{}, fields["partitions"]) {
			continue
		}

		all[key] = fields
	}

	return all
}

// fullRecords returns records in which every field is set, apart from those that only a pause or a pin has.
func fullRecords(group tenure.Group, id string) groups.PartitionRecords {
	now := time.Now().UTC()

	return groups.PartitionRecords{
		Checkpoint: tenure.Checkpoint{
			Group: group, PartitionID: id, OwnerID: "pod-1", LastModifiedTime: now, EmptyOffset: true,
			Position: tenure.At(41).WithOffset("4100").WithGeneration("g"),
			State: tenure.CheckpointState{
				Finished: true,
				Ahead:    seqset.Encode(41, 0, []seqset.Range{{From: 45, To: 60}}),
				Retries:  "43,attempts=2 62,attempts=1,due=2026-03-01T13:34:56.789Z",
				Skips:    3,
				Blocked:  true,
				Ledger:   "record=shop applied=0,42,0",
				Forget:   "id=old truncated=70 reapply=55",
				Reset:    true,
				Arrivals: new(int64(600)),
			},
		},
		Kind:     groups.Job,
		Removed:  true,
		Finished: &groups.Control{Reason: "it has used all attempts", Failed: true, Error: "no database\n\x1b[2J"},
		Attempts: &groups.Attempts{
			Count: 3, Crashes: 1, Error: "no database", Permanent: true, RetryAt: now, Running: "nonce",
			WaitsFor: groups.WaitDelay,
		},
	}
}

// The tests of the undo cover a new field only once fullRecords sets it.
func TestUndo_CoversEveryField(t *testing.T) {
	t.Parallel()
	full := fullRecords(tenure.NewGroup("orders", "billing"), "0")

	for _, value := range []any{full, full.Checkpoint, full.Checkpoint.Position, full.Checkpoint.State, *full.Attempts} {
		for field, content := range reflect.ValueOf(value).Fields() {
			// An import must not revive an allowance of skips.
			isOmitted := field.Name == "revision" || field.Name == "SkipLimit"
			require.True(t, isOmitted || !content.IsZero(), "set %T.%s in fullRecords", value, field.Name)
		}
	}
}

// randomRecords returns fullRecords with another position, and without some records and fields.
func randomRecords(random *rand.Rand, group tenure.Group, id string, isJob bool) groups.PartitionRecords {
	r := fullRecords(group, id)
	c := &r.Checkpoint

	for _, content := range reflect.ValueOf(&c.State).Elem().Fields() {
		if random.IntN(2) == 0 {
			content.SetZero()
		}
	}

	// Some of these are placeholders in an event hub, which an import removes from a handwritten line.
	offsets := []*string{nil, new(""), new("4100"), new("-1"), new("None"), new("a b\n\"\u202e")}
	numbers := []*int64{nil, new(int64(-1)), new(int64(41)), new(int64(41)), new(int64(1<<60 + 1))}
	c.Position = c.Position.WithGeneration([]string{"", "g"}[random.IntN(2)])
	*c = record.WithNullable(*c, numbers[random.IntN(len(numbers))], offsets[random.IntN(len(offsets))])

	if random.IntN(5) == 0 {
		*c = record.WithNullable(*c, nil, nil)
	}

	if c.Position.SequenceNumber() != 41 {
		c.State.Ahead = ""
	}

	c.State.Finished = c.State.Finished && isJob
	switch {
	case c.State.Finished:
		r.Finished = &groups.Control{}
	case !isJob, random.IntN(2) == 0:
		r.Finished = nil
	}

	if !isJob || random.IntN(2) == 0 {
		r.Attempts = nil
	}

	return r
}

// putRandomGroup stores a group with more partitions than one transaction can change. Partition 0 has every field.
func (s *seen) putRandomGroup(random *rand.Rand, name string, isJob bool) {
	s.t.Helper()
	group, err := tenure.ParseGroup(name)
	require.NoError(s.t, err)

	keys := record.Keys{Prefix: record.DefaultPrefix}
	var ids []string
	var ops []clientv3.Op

	for i := range 70 + random.IntN(70) {
		id := strconv.Itoa(i)
		ids = append(ids, id)

		r := randomRecords(random, group, id, isJob)
		if i == 0 {
			r = fullRecords(group, id)
		}

		if record.HasPosition(r.Checkpoint) {
			value := record.EncodeCheckpoint(r.Checkpoint, "nonce")
			ops = append(ops, clientv3.OpPut(keys.Key(group, record.KindCheckpoint, id), string(value)))
		}

		if r.Finished != nil {
			// A member writes {} for a part that is done.
			value := strings.Replace(string(record.Encode(r.Finished)), `"reason":""`, "", 1)
			ops = append(ops, clientv3.OpPut(keys.Control(group, record.ControlFinished, id), value))
		}

		if r.Attempts != nil {
			ops = append(ops, clientv3.OpPut(keys.Control(group, record.ControlAttempts, id), string(record.Encode(r.Attempts))))
		}
	}

	kind := groups.Stream
	if isJob {
		kind = groups.Job
	}

	slices.Sort(ids)
	s.put(keys.Control(group, "kind"), `{"kind":"`+string(kind)+`"}`)
	s.put(keys.Control(group, groups.PartitionList), string(record.Encode(map[string][]string{"partitions": ids})))
	for some := range slices.Chunk(ops, 100) {
		_, err := s.client.Txn(s.t.Context()).Then(some...).Commit()
		require.NoError(s.t, err)
	}
}

// Each command changes random groups. Its own output restores them, and so does an earlier export.
func TestUndo_RestoresRandomGroups(t *testing.T) {
	testkit.SkipUnlessIntegration(t) // It takes seconds of CPU time.
	t.Parallel()
	s := see(t)

	seed := rand.Uint64()
	t.Logf("seed %d", seed)
	random := rand.New(rand.NewPCG(seed, 0))

	// These are other records to import: from another group, or under the name of the group itself.
	s.putRandomGroup(random, "local/undo/other", true)
	foreign := s.succeed("checkpoint export undo/other").stdout

	for i, line := range []string{
		"checkpoint reset GROUP --all --to earliest",
		"checkpoint reset GROUP --all --to sequence:5000 --no-offset --generation new --reapply",
		"checkpoint reset GROUP --all --to offset:x",
		"checkpoint delete GROUP --all",
		"checkpoint truncate GROUP 0 --after 19 --no-offset",
		"checkpoint import GROUP OWN",
		"checkpoint import GROUP FOREIGN --any-group --ignore-ledger",
		"event skip GROUP 0 42 --no-offset",
		"partition retry GROUP 0",
		"group delete GROUP",
	} {
		group := fmt.Sprintf("%s/undo/%d", []string{"local", "ns.example"}[random.IntN(2)], i)
		s.putRandomGroup(random, group, random.IntN(3) > 0)
		before := s.recordsOf(group)
		exported := s.succeed("checkpoint export " + group).stdout

		own := strings.ReplaceAll(foreign, "local/undo/other", group)
		change := strings.NewReplacer("GROUP", group, "FOREIGN", fileWith(t, foreign), "OWN", fileWith(t, own)).Replace(line)

		undo := func(lines string) {
			require.NotEqual(t, before, s.recordsOf(group), change)
			s.succeed("checkpoint import " + group + " " + fileWith(t, lines))

			switch {
			case strings.HasPrefix(line, "event"):
				s.succeed("event forget " + group + " 0 42")
			case strings.HasPrefix(line, "group") && before["control/kind"]["kind"] == "stream":
				// Members list the partitions again, which are then no longer abandoned.
				s.put("/tenure/v1/"+group+"/control/abandoned", `{"partitions":[]}`)
				s.put("/tenure/v1/"+group+"/control/partitions", string(record.Encode(before["control/partitions"])))
			}

			require.Equal(t, before, s.recordsOf(group), change)
		}

		undo(s.succeed(change).stdout)

		// An export cannot know the partitions that an import adds later.
		if !strings.Contains(line, "import") {
			s.succeed(change)
			undo(exported)
		}
	}
}

// writerFunc is standard output that runs a function.
type writerFunc func([]byte) (int, error)

func (w writerFunc) Write(p []byte) (int, error) { return w(p) }

// commandTo runs a command line with the given standard output.
func (s *seen) commandTo(stdout io.Writer, line string) result {
	var stderr testkit.Output
	status := rootcmd.Run(append(strings.Fields(line), "--endpoints", s.endpoints), stdout, &stderr,
		func(string) (string, bool) { return "", false })

	return result{status: status, stderr: stderr.String()}
}

func TestUndo_NothingChangesIfOutputFails(t *testing.T) {
	t.Parallel()
	s := see(t)
	s.put(ordersCheckpoints+"0", `{"sequence_number":41,"retries":"42,due=2100-01-01T00:00:00Z"}`)
	s.put("/tenure/v1/local/shop/orders/skipped/0/7", `{"error":"no database"}`)

	before := s.recordsOf("local/shop/orders")
	diskIsFull := writerFunc(func([]byte) (int, error) { return 0, io.ErrShortWrite })

	for _, line := range []string{
		"checkpoint reset shop/orders 0 --to earliest",
		"checkpoint delete shop/orders 0",
		"checkpoint truncate shop/orders 0 --after 3",
		"checkpoint import shop/orders " + fileWith(t, `{"group":"shop/orders","partition":"0","absent":true}`),
		"event skip shop/orders 0 42",
		"partition retry shop/orders 0",
		"event forget shop/orders --all",
		"group delete shop/orders",
	} {
		s.commandTo(diskIsFull, line).require(t, exitFailure, "nothing was")
		require.Equal(t, before, s.recordsOf("local/shop/orders"), line)
	}
}

// race runs a command. Whenever that prints records, the owner of partition 1 stores the next of some checkpoints.
func (s *seen) race(line string, checkpoints ...string) result {
	var printed strings.Builder

	r := s.commandTo(writerFunc(func(p []byte) (int, error) {
		if len(checkpoints) > 0 {
			s.put(billingKeys+"checkpoint/1", checkpoints[0])
			checkpoints = checkpoints[1:]
		}

		return printed.Write(p)
	}), line)

	r.stdout = printed.String()
	return r
}

// busyOwner returns enough checkpoints to win every race.
func busyOwner() (checkpoints []string) {
	const races = 20 // maxRaces in package operatorcmd

	for n := range races {
		checkpoints = append(checkpoints, fmt.Sprintf(`{"sequence_number":7,"ahead":"7,0,1,%d"}`, n+1))
	}

	return checkpoints
}

func TestUndo_RestoresCheckpointStoredAfterSnapshot(t *testing.T) {
	t.Parallel()

	for _, line := range []string{
		"checkpoint reset orders/billing 1 --to earliest --force",
		"event skip orders/billing 1 8",
		"partition retry orders/billing 1 --timeout 0",
	} {
		s := see(t)
		s.put(billingKeys+"checkpoint/1", `{"sequence_number":7,"retries":"8,due=2100-01-01T00:00:00Z","ledger":"record=a"}`)

		// The owner applies event 9 while the command runs, which builds on that.
		r := s.race(line, `{"sequence_number":7,"ahead":"7,0,1,1","ledger":"record=a applied=9,1,0"}`)
		r.require(t, exitOK)
		require.Contains(t, s.stored(billingKeys+"checkpoint/1"), "applied=9,1,0", line)

		s.succeed("checkpoint import orders/billing " + fileWith(t, r.stdout))
		require.Contains(t, s.stored(billingKeys+"checkpoint/1"), `"ahead":"7,0,1,1"`, line)
	}
}

func TestEventSkip_KeepsNewerCheckpoint(t *testing.T) {
	t.Parallel()
	s := see(t)
	s.put(billingKeys+"checkpoint/1", `{"sequence_number":7}`)

	// The event succeeds while the command runs, and so do many others.
	const newer = `{"sequence_number":3000}`
	s.race("event skip orders/billing 1 8", newer).require(t, exitUsage, "event 8 is already handled")

	require.JSONEq(t, newer, s.stored(billingKeys+"checkpoint/1"))
	require.Contains(t, s.succeed("event list orders/billing").stdout, "no skipped events")
}

func TestRewrite_AgainstBusyOwner(t *testing.T) {
	t.Parallel()
	s := see(t)
	s.put(billingKeys+"checkpoint/1", `{"sequence_number":7}`)

	// A skip gives up in the end. A reset needs nothing of the old checkpoint, and so cannot lose.
	r := s.race("event skip orders/billing 1 8", busyOwner()...)
	r.require(t, exitFailure, "tenure partition pause local/orders/billing 1")

	s.race("checkpoint reset orders/billing 1 --to earliest --force", busyOwner()...).require(t, exitOK)
}

func TestEventSkip_NeedsForceForUnknownEvent(t *testing.T) {
	t.Parallel()
	s := see(t)

	// Event 60 has killed all processes.
	const key = "/tenure/v1/local/shop/orders/checkpoint/0"
	s.put(key, `{"sequence_number":7}`)
	s.command("event", "skip", "shop/orders", "0", "60").require(t, exitUsage, "add --force")

	// The command cannot know what kind of program will start.
	skipped := s.succeed("event skip shop/orders 0 60 --force")
	require.Contains(t, skipped.stderr, "Only a Go consumer")
	require.NotContains(t, skipped.stderr, "is skipped")

	undo := skipped.stdout
	require.Contains(t, s.stored(key), `"ahead":"7,0,52,1"`)

	s.succeed("checkpoint import shop/orders " + fileWith(t, undo))
	require.NotContains(t, s.stored(key), "ahead")

	// These members are no consumers, and would ignore the list.
	s.put(billingKeys+"checkpoint/1", `{"sequence_number":7}`)
	s.command("event", "skip", "orders/billing", "1", "60", "--force").require(t, exitUsage, "which is 8, not 60")
}

func TestUndo_PrintsCorruptRecordsRaw(t *testing.T) {
	t.Parallel()
	s := see(t)
	s.put(ordersCheckpoints+"0", `{"sequence_number":41,"ahead":"?"}`)
	s.put("/tenure/v1/local/shop/orders/control/attempts/0", `{"count":2}`)
	s.put("/tenure/v1/local/shop/orders/control/partitions", `{"partitions":["0"]}`)

	// A line that says "absent" would be wrong: its import would make the partition start over.
	r := s.succeed("checkpoint reset shop/orders 0 --to earliest")
	require.Empty(t, r.stdout)
	r.require(t, exitOK, strconv.Quote(`{"sequence_number":41,"ahead":"?"}`), strconv.Quote(`{"count":2}`))
}

// The call of a running part has not crashed, and must not count as a crash after an import.
func TestExport_OmitsRunningAttempt(t *testing.T) {
	t.Parallel()
	s := see(t)
	s.put("/tenure/v1/local/orders/billing/control/attempts/1", `{"count":3,"running":"nonce"}`)

	require.Contains(t, s.succeed("checkpoint export orders/billing").stdout, `"attempts":{"count":2}`)
}

func TestCheckpointImport_NamesPartitionsThatFileLacks(t *testing.T) {
	t.Parallel()
	s := see(t)
	s.put(ordersCheckpoints+"busy", `{"sequence_number":9000}`)
	before := fileWith(t, s.succeed("checkpoint export shop/orders").stdout)

	// A partition appears after the export, and gets a checkpoint.
	s.put(ordersCheckpoints+"late", `{"sequence_number":5000}`)

	s.succeed("checkpoint import shop/orders "+before).require(t, exitOK, "keep their checkpoints: late\n")
}

func TestGroupDelete_ListsWhatImportCannotRestore(t *testing.T) {
	t.Parallel()
	s := see(t)
	s.put(ordersCheckpoints+"0", `{"sequence_number":41}`)
	s.put("/tenure/v1/local/shop/orders/control/pause/0", `{"reason":"poisoned"}`)
	s.put("/tenure/v1/local/shop/orders/skipped/0/7", `{"error":"no database"}`)

	r := s.succeed("group delete shop/orders")

	r.require(t, exitOK, `control/pause/0: {"reason":"poisoned"}`, `skipped/0/7: {"error":"no database"}`)
	require.NotContains(t, r.stderr, "checkpoint/0")
}

func TestEventForget_NeedsAllAndPrintsRecords(t *testing.T) {
	t.Parallel()
	s := see(t)
	s.put(ordersCheckpoints+"0", `{"sequence_number":41}`)
	s.put("/tenure/v1/local/shop/orders/skipped/0/7", `{"offset":70,"error":"no database"}`)

	s.command("event", "forget", "shop/orders").require(t, exitUsage, "--all")
	s.command("event", "forget", "shop/orders", "0", "--all").require(t, exitUsage, "--all")

	r := s.succeed("event forget shop/orders --all")
	require.Contains(t, r.stdout, `{"partition":"0","sequence_number":7,"offset":"70","error":"no database"`)
	require.JSONEq(t, "[]", s.succeed("event list shop/orders -o json").stdout)
}

// Each of these comes from a variable that is not set, or from advice that was pasted as it is. None may be taken for a
// default.
func TestCommands_RejectEmptyValues(t *testing.T) {
	t.Parallel()

	for line, words := range map[string]string{
		"checkpoint reset a/b 0 --to offset:":                  "invalid --to",
		"checkpoint reset a/b 0 --to sequence:":                "invalid --to",
		"checkpoint reset a/b 0 --to sequence:4,offset:":       "invalid --to",
		"checkpoint reset a/b 0 --to sequence:,offset:4":       "invalid --to",
		"checkpoint reset a/b 0 --to 0001-01-01T00:00:00Z":     "invalid --to",
		"checkpoint reset a/b 0 --to earliest --generation $":  "--generation must not be empty",
		"checkpoint reset a/b 0 --to earliest --source $":      "--source must not be empty",
		"checkpoint reset a/b $ --to earliest":                 "argument 2 must not be empty",
		"checkpoint delete a/b $":                              "argument 2 must not be empty",
		"checkpoint truncate a/b $ --after 1":                  "argument 2 must not be empty",
		"checkpoint export a/b $":                              "argument 2 must not be empty",
		"checkpoint import a/b $":                              "argument 2 must not be empty",
		"checkpoint import a/b file $":                         "argument 3 must not be empty",
		"checkpoint import a/b " + fileWith(t, "\n"):           "it is empty",
		"event skip a/b 0 4 --offset $":                        "--offset must not be empty",
		"event skip a/b 0 4 --offset OFFSET":                   "placeholder",
		"checkpoint reset a/b 0 --to sequence:4,offset:OFFSET": "placeholder",
		"event forget a/b 0 $":                                 "argument 3 must not be empty",
	} {
		args := strings.Split(strings.ReplaceAll(line, "$", ""), " ")
		command(t, nil, args...).require(t, exitUsage, words)
	}
}
