//go:build integration

package blobs

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/azcore/streaming"
	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2/checkpoints"
	"github.com/Azure/azure-sdk-for-go/sdk/storage/azblob/blockblob"
	"github.com/Azure/azure-sdk-for-go/sdk/storage/azblob/container"
	"github.com/Azure/azure-sdk-for-go/sdk/storage/azblob/sas"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/internal/azurite"
	"github.com/tenure-go/tenure/integration/internal/tenurebin"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

func TestMain(m *testing.M) { tenurebin.Main(m) }

// The names as programs use them, and in the lower case that most clients write.
const (
	namespace = "Example.servicebus.windows.net"
	hub       = "Orders"
	consumers = "$Default"
	group     = namespace + "/" + hub + "/" + consumers
	folded    = "example.servicebus.windows.net/orders/$default"
)

// storageTest holds an Azurite, an etcd, and the tenure command.
type storageTest struct {
	*azurite.Server

	t          *testing.T
	etcd       string
	containers int
}

func newStorageTest(t *testing.T) *storageTest {
	t.Helper()
	return &storageTest{Server: azurite.Start(t), t: t, etcd: strings.Join(etcdtest.Start(t).Endpoints(), ",")}
}

// blobContainer is a container with its clients.
type blobContainer struct {
	*container.Client

	test    *storageTest
	name    string
	goStore *checkpoints.BlobStore // the client for Go
}

func (w *storageTest) newContainer() *blobContainer {
	w.t.Helper()
	w.containers++
	s := &blobContainer{test: w, name: fmt.Sprintf("checkpoints-%d", w.containers)}
	var err error
	s.Client, err = container.NewClientFromConnectionString(w.ConnectionString(), s.name, nil)
	require.NoError(w.t, err)
	_, err = s.Create(w.t.Context(), nil)
	require.NoError(w.t, err)
	s.goStore, err = checkpoints.NewBlobStore(s.Client, nil)
	require.NoError(w.t, err)
	return s
}

// put writes a blob with metadata, imitating the clients that the tests do not run.
func (s *blobContainer) put(name string, metadata map[string]string) {
	s.test.t.Helper()
	pointers := make(map[string]*string)
	for key, value := range metadata {
		pointers[key] = &value
	}
	_, err := s.NewBlockBlobClient(name).Upload(s.test.t.Context(), streaming.NopCloser(bytes.NewReader(nil)),
		&blockblob.UploadOptions{Metadata: pointers})
	require.NoError(s.test.t, err)
}

// goCheckpoint returns a checkpoint of the client for Go.
func goCheckpoint(partition string, sequence int64, offset string) azeventhubs.Checkpoint {
	return azeventhubs.Checkpoint{
		FullyQualifiedNamespace: namespace, EventHubName: hub, ConsumerGroup: consumers, PartitionID: partition,
		SequenceNumber: &sequence, Offset: &offset,
	}
}

func (s *blobContainer) javascriptCommand(args ...string) *exec.Cmd {
	command := testkit.Command(s.test.Node, append([]string{"store.js", s.test.ConnectionString(), s.name}, args...)...)
	command.Dir = s.test.Clients
	return command
}

// javascript runs the client for JavaScript.
func (s *blobContainer) javascript(args ...string) []byte {
	s.test.t.Helper()
	command := s.javascriptCommand(args...)
	var stderr bytes.Buffer
	command.Stderr = &stderr
	out, err := command.Output()
	require.NoError(s.test.t, err, "%s", &stderr)
	return out
}

// result is the result of a tenure command.
type result struct {
	out, log string
	failed   bool
	status   int
}

// run runs a tenure command, with or without the key of the storage account.
func (s *blobContainer) run(withKey bool, args ...string) result {
	s.test.t.Helper()
	command := testkit.Command(tenurebin.Path(s.test.t), append(args, "--endpoints", s.test.etcd)...)
	command.Env = append(os.Environ(), "AZURE_STORAGE_CONNECTION_STRING=")
	if withKey {
		command.Env = append(command.Env, "AZURE_STORAGE_CONNECTION_STRING="+s.test.ConnectionString())
	}
	var out, log bytes.Buffer
	command.Stdout, command.Stderr = &out, &log
	err := command.Run()
	require.NotContains(s.test.t, log.String(), azurite.Key, "the output contains the key")
	return result{out.String(), log.String(), err != nil, command.ProcessState.ExitCode()}
}

func (s *blobContainer) mustRun(withKey bool, args ...string) string {
	s.test.t.Helper()
	r := s.run(withKey, args...)
	require.False(s.test.t, r.failed, "%v: %s", args, r.log)
	return r.out
}

// mustReport is like mustRun with the key, but returns standard error.
func (s *blobContainer) mustReport(args ...string) string {
	s.test.t.Helper()
	r := s.run(true, args...)
	require.False(s.test.t, r.failed, "%v: %s", args, r.log)
	return r.log
}

// positions returns a group's checkpoints from "tenure checkpoint list".
func (s *blobContainer) positions() map[string]string {
	s.test.t.Helper()
	var all []struct {
		Partition      string
		SequenceNumber *int64 `json:"sequence_number"`
		Offset         *string
	}
	require.NoError(s.test.t, json.Unmarshal([]byte(s.mustRun(false, "checkpoint", "list", group, "-o", "json")), &all))
	positions := make(map[string]string)
	for _, c := range all {
		sequence, offset := "-", "-"
		if c.SequenceNumber != nil {
			sequence = strconv.FormatInt(*c.SequenceNumber, 10)
		}
		if c.Offset != nil {
			offset = *c.Offset
		}
		positions[c.Partition] = sequence + " " + offset
	}
	return positions
}

// An import preserves the checkpoints of all clients, and the clients can read an export.
func TestImport_RoundTripsWithExport(t *testing.T) {
	t.Parallel()
	w := newStorageTest(t)
	s := w.newContainer()
	for _, c := range []azeventhubs.Checkpoint{goCheckpoint("0", 41, "8589934592"), goCheckpoint("10", 7, "@0000AB:12")} {
		require.NoError(t, s.goStore.SetCheckpoint(t.Context(), c, nil))
	}
	s.javascript("write", fmt.Sprintf(`[{"fullyQualifiedNamespace":%q,"eventHubName":%q,"consumerGroup":%q,
		"partitionId":"2","sequenceNumber":812,"offset":"1234"}]`, namespace, hub, consumers))
	// Three from .NET, one from Python, and one from an old version of the Java client.
	s.put(folded+"/checkpoint/3", map[string]string{"offset": "55", "sequencenumber": "5", "clientidentifier": "x"})
	s.put(folded+"/checkpoint/4", map[string]string{"offset": "66", "sequencenumber": ""})
	s.put(folded+"/checkpoint/7", map[string]string{"offset": "no offset", "sequencenumber": "9"})
	s.put(folded+"/checkpoint/5", map[string]string{"offset": "None", "sequencenumber": "6"})
	s.put(group+"/checkpoint/6", map[string]string{"Offset": "77", "SequenceNumber": "7"})
	s.put(folded+"/ownership/3", map[string]string{"ownerid": "processor-1"})
	s.put(folded+"/ownership/4", map[string]string{"ownerid": ""})
	s.put("other.example/orders/$default/checkpoint/3", map[string]string{"offset": "1", "sequencenumber": "1"})
	s.put("something-else", nil)
	wanted := map[string]string{
		"0": "41 8589934592", "10": "7 @0000AB:12", "2": "812 1234", "3": "5 55", "4": "- 66", "5": "6 -", "6": "7 77",
		"7": "9 -",
	}

	dry := s.run(true, "checkpoint", "import", group, s.URL(), "--dry-run")
	require.False(t, dry.failed, dry.log)
	require.Regexp(t, `(?m)^10 +- +sequence:7,offset:@0000AB:12 +unowned +set$`, dry.out)
	require.Contains(t, dry.log, "processor-1", "the log warns of processors that may still write")
	require.True(t, s.run(false, "checkpoint", "list", group).failed, "a dry run writes nothing")
	require.Contains(t, s.mustReport("checkpoint", "import", group, s.URL()), "8 checkpoints set")
	require.Equal(t, wanted, s.positions())
	require.Contains(t, s.mustReport("checkpoint", "import", group, s.URL()), "8 unchanged")

	// An export fails for a checkpoint without a sequence number.
	refused := s.run(true, "checkpoint", "export", group, s.URL(), "--names", "lowercase")
	require.True(t, refused.failed)
	require.Contains(t, refused.log, `the checkpoint of partition "4" has no sequence number`)
	s.mustRun(false, "checkpoint", "delete", group, "4", "5", "7")
	for _, partition := range []string{"4", "5", "7"} {
		delete(wanted, partition)
	}

	// Export to another container, and then again over the existing blobs.
	back := w.newContainer()
	require.Regexp(t, `(?m)^2 +- +sequence:812,offset:1234$`,
		back.mustRun(true, "checkpoint", "export", group, back.URL(), "--names", "lowercase", "--dry-run"))
	require.Empty(t, back.names(), "a dry run writes nothing")

	// The command finds the namespace itself.
	export := []string{"checkpoint", "export", hub + "/" + consumers, back.URL(), "--names", "lowercase"}
	require.Contains(t, back.mustRun(true, export...), `"partition":"2","absent":true`)
	back.put(folded+"/checkpoint/2", map[string]string{"offset": "1200", "sequencenumber": "800"})
	require.Contains(t, back.mustRun(true, export...), `"partition":"2","sequence_number":800`)

	var read []struct {
		PartitionID    string
		SequenceNumber int64
		Offset         string
	}
	require.NoError(t, json.Unmarshal(back.javascript("read", namespace, hub, consumers), &read))
	found := make(map[string]string)
	for _, c := range read {
		found[c.PartitionID] = fmt.Sprint(c.SequenceNumber, " ", c.Offset)
	}
	require.Equal(t, wanted, found, "client for JavaScript")
	lower := strings.Split(folded, "/")
	require.Equal(t, wanted, back.read(lower[0], lower[1], lower[2]), "client for Go, lower case")
}

// Java's handler of single events writes no offset. A fleet with such checkpoints can move back to Blob storage.
func TestExport_WritesCheckpointsWithoutOffset(t *testing.T) {
	t.Parallel()
	w := newStorageTest(t)
	s := w.newContainer()
	s.put(folded+"/checkpoint/0", map[string]string{"sequencenumber": "19"})
	s.put(folded+"/checkpoint/1", map[string]string{"sequencenumber": "7", "offset": "700"})
	s.put(folded+"/checkpoint/2", map[string]string{"sequencenumber": "-1"})
	s.mustRun(true, "checkpoint", "import", group, s.URL())

	// The container has an older checkpoint. If its offset remained, Java would prefer it to the new sequence number.
	back := w.newContainer()
	back.put(folded+"/checkpoint/0", map[string]string{"sequencenumber": "9", "offset": "900"})
	back.put(folded+"/checkpoint/1", map[string]string{"sequencenumber": "seven"})

	const warning = `checkpoints have no offset.*Go, Python and JavaScript.*\["0"\].*--source eventhubs`
	dry := back.run(true, "checkpoint", "export", group, back.URL(), "--names", "lowercase", "--dry-run")
	require.False(t, dry.failed, dry.log)
	require.Regexp(t, warning, dry.log)

	written := back.run(true, "checkpoint", "export", group, back.URL(), "--names", "lowercase")
	require.False(t, written.failed, written.log)
	require.Regexp(t, warning, written.log)
	require.Regexp(t, "partition 1 is invalid.*seven", written.log)
	for partition, want := range map[string]map[string]*string{
		"0": {"Sequencenumber": new("19")},
		"1": {"Sequencenumber": new("7"), "Offset": new("700")},
		"2": {"Sequencenumber": new("-1"), "Offset": new("-1")},
	} {
		require.Equal(t, want, back.metadata(folded+"/checkpoint/"+partition), "partition %s", partition)
	}

	// The warning is true: the other clients fail, and do not start at a wrong position.
	lower := strings.Split(folded, "/")
	_, err := back.goStore.ListCheckpoints(t.Context(), lower[0], lower[1], lower[2], nil)
	require.ErrorContains(t, err, "offset is missing")

	out, err := back.javascriptCommand("read", namespace, hub, consumers).CombinedOutput()
	require.Error(t, err)
	require.Contains(t, string(out), "Missing metadata property 'offset'")
}

// read reads checkpoints with the client for Go.
func (s *blobContainer) read(namespace, hub, consumers string) map[string]string {
	s.test.t.Helper()
	all, err := s.goStore.ListCheckpoints(s.test.t.Context(), namespace, hub, consumers, nil)
	require.NoError(s.test.t, err)
	positions := make(map[string]string)
	for _, c := range all {
		positions[c.PartitionID] = fmt.Sprint(*c.SequenceNumber, " ", *c.Offset)
	}
	return positions
}

// putText writes a blob with content.
func (s *blobContainer) putText(name, text string) {
	s.test.t.Helper()
	_, err := s.NewBlockBlobClient(name).Upload(s.test.t.Context(), streaming.NopCloser(strings.NewReader(text)), nil)
	require.NoError(s.test.t, err)
}

// Old versions of Azure Functions and EventProcessorHost wrote JSON. After an update, a container may contain both
// formats. An import lists the partitions that exist only in the old one.
func TestImport_LegacyLayout(t *testing.T) {
	t.Parallel()
	w := newStorageTest(t)
	s := w.newContainer()
	s.putText(group+"/0", `{"PartitionId":"0","Owner":"host-1","Token":"t","Epoch":7,"Offset":"100","SequenceNumber":10}`)
	s.putText(group+"/1", `{"PartitionId":"1","Owner":"","Token":"t","Epoch":7,"Offset":"200","SequenceNumber":20}`)
	s.putText(consumers+"/3", `{"offset":"300","sequenceNumber":30,"partitionId":"3","epoch":1,"owner":"","token":""}`)
	s.putText("other.example/orders/$Default/4", `{"PartitionId":"4","Offset":"1","SequenceNumber":1}`)
	s.put(folded+"/checkpoint/0", map[string]string{"offset": "110", "sequencenumber": "11"})
	r := s.run(true, "checkpoint", "import", group, s.URL())
	require.False(t, r.failed, r.log)
	require.Equal(t, map[string]string{"0": "11 110"}, s.positions())
	require.Regexp(t, `only checkpoints of retired clients.*\["1", ?"3"\]`, r.log)
}

// A fleet of Go clients moves to a new container, and later to etcd again. Rust spells the names as Go does.
func TestExport_ExactNamesLeaveNoStaleCopy(t *testing.T) {
	t.Parallel()
	w := newStorageTest(t)
	w.importCheckpoint()

	// The client finds the export.
	s := w.newContainer()
	written := s.mustReport("checkpoint", "export", group, s.URL(), "--names", "exact")
	require.Contains(t, written, "written under "+group)
	require.Equal(t, map[string]string{"0": "5 50"}, s.read(namespace, hub, consumers))

	// It moves on, and no other blob contradicts it at the next import.
	require.NoError(t, s.goStore.SetCheckpoint(t.Context(), goCheckpoint("0", 9, "90"), nil))
	s.mustRun(true, "checkpoint", "import", group, s.URL())
	require.Equal(t, map[string]string{"0": "9 90"}, s.positions())
}

// The operator chooses lowercase names, although a Go client has used the container.
func TestExport_RefusesSpellingThatFleetDoesNotUse(t *testing.T) {
	t.Parallel()
	w := newStorageTest(t)
	w.importCheckpoint()

	// The client has claimed a partition, but has not written a checkpoint.
	s := w.newContainer()
	s.put(group+"/ownership/0", map[string]string{"ownerid": ""})

	// The dry run and the export both name the client's spelling, and write nothing.
	for _, dryRun := range []string{"--dry-run=true", "--dry-run=false"} {
		refused := s.run(true, "checkpoint", "export", group, s.URL(), "--names", "lowercase", dryRun)
		require.True(t, refused.failed)
		require.Contains(t, refused.log, "the container has blobs under "+group)
	}

	require.Equal(t, []string{group + "/ownership/0"}, s.names())
}

// A fleet used the JavaScript client before it moved to etcd, and returns to its container with the Go client.
func TestExport_RefusesUntilStaleSpellingIsDeleted(t *testing.T) {
	t.Parallel()
	w := newStorageTest(t)
	s := w.importCheckpoint()

	// The old blob would contradict the Go client's checkpoints.
	refused := s.run(true, "checkpoint", "export", group, s.URL(), "--names", "exact")
	require.True(t, refused.failed)
	require.Contains(t, refused.log, "the container has blobs under "+folded)

	// The operator deletes it, as the error advises.
	_, err := s.NewBlobClient(folded+"/checkpoint/0").Delete(t.Context(), nil)
	require.NoError(t, err)

	s.mustRun(true, "checkpoint", "export", group, s.URL(), "--names", "exact")
	require.Equal(t, []string{group + "/checkpoint/0"}, s.names())
}

// importCheckpoint imports a checkpoint of partition 0 from a new container with lowercase names, which it returns.
func (w *storageTest) importCheckpoint() *blobContainer {
	w.t.Helper()
	s := w.newContainer()
	s.put(folded+"/checkpoint/0", map[string]string{"sequencenumber": "5", "offset": "50"})
	s.mustRun(true, "checkpoint", "import", group, s.URL())
	return s
}

// names returns the names of all blobs.
func (s *blobContainer) names() []string {
	s.test.t.Helper()
	page, err := s.NewListBlobsFlatPager(nil).NextPage(s.test.t.Context())
	require.NoError(s.test.t, err)

	var names []string
	for _, item := range page.Segment.BlobItems {
		names = append(names, *item.Name)
	}

	return names
}

// If blobs are invalid, an import names them and changes nothing.
func TestImport_ReportsInvalidBlobs(t *testing.T) {
	t.Parallel()
	w := newStorageTest(t)
	s := w.newContainer()
	s.put(folded+"/checkpoint/0", map[string]string{"offset": "1", "sequencenumber": "1"})
	s.put(folded+"/checkpoint/1", map[string]string{"offset": "", "sequencenumber": ""})
	s.put(folded+"/checkpoint/2", map[string]string{"offset": "1", "sequencenumber": "one"})
	s.put(group+"/checkpoint/0", map[string]string{"offset": "2", "sequencenumber": "2"})
	r := s.run(true, "checkpoint", "import", group, s.URL())
	require.True(t, r.failed)
	for _, want := range []string{
		"nothing was changed",
		folded + `/checkpoint/1": its metadata have neither sequencenumber nor offset`,
		folded + `/checkpoint/2": its sequencenumber is "one", not a decimal number`,
		"has a different position for the same partition",
	} {
		require.Contains(t, r.log, want)
	}
	require.True(t, s.run(false, "checkpoint", "list", group).failed)

	other := s.run(true, "checkpoint", "import", "a.example/invoices/$Default", s.URL())
	require.True(t, other.failed)
	require.Contains(t, other.log, "the container has no checkpoints of a.example/invoices/$default")
	require.Contains(t, other.log, "It has checkpoints of "+folded)
	missing := s.run(true, "checkpoint", "import", group, s.URL()+"-not")
	require.Contains(t, missing.log, "there is no container")
	wrong := s.run(true, "checkpoint", "import", group, "https://a.blob.core.windows.net")
	require.Contains(t, wrong.log, "want the URL of a container")
	elsewhere := s.run(true, "checkpoint", "import", group, "https://a.blob.core.windows.net/b")
	require.Contains(t, elsewhere.log, "AZURE_STORAGE_CONNECTION_STRING is for")
}

// A SAS token is sufficient within its permissions, and the output never contains it.
func TestSASToken_SufficesAndIsRedacted(t *testing.T) {
	t.Parallel()
	w := newStorageTest(t)
	s := w.newContainer()
	require.NoError(t, s.goStore.SetCheckpoint(t.Context(), goCheckpoint("0", 1, "2"), nil))
	token := func(may sas.ContainerPermissions) (string, string) {
		address, err := s.GetSASURL(may, time.Now().Add(time.Hour), nil)
		require.NoError(t, err)
		_, signature, found := strings.Cut(address, "sig=")
		require.True(t, found)
		return address, signature
	}
	reading, secret := token(sas.ContainerPermissions{Read: true, List: true})
	s.mustRun(false, "checkpoint", "import", group, reading)
	require.Equal(t, map[string]string{"0": "1 2"}, s.positions())
	s.put(group+"/checkpoint/0", map[string]string{"offset": "0", "sequencenumber": "0"})
	denied := s.run(false, "checkpoint", "export", group, reading, "--names", "exact")
	require.True(t, denied.failed)
	require.Contains(t, denied.log, "is denied")
	require.NotContains(t, denied.log, secret)
	writing, _ := token(sas.ContainerPermissions{Read: true, List: true, Write: true, Create: true})
	s.mustRun(false, "checkpoint", "export", group, writing, "--names", "exact")
	require.Equal(t, new("1"), s.metadata(group + "/checkpoint/0")["Sequencenumber"])
}

func (s *blobContainer) metadata(name string) map[string]*string {
	s.test.t.Helper()
	properties, err := s.NewBlobClient(name).GetProperties(s.test.t.Context(), nil)
	require.NoError(s.test.t, err)
	return properties.Metadata
}
