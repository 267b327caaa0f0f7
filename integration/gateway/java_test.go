//go:build integration && sdks

package gateway

import (
	"strings"
	"syscall"
	"testing"
)

func TestFleet_FourLanguagesShareGroup(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 10)
	f.expiration = reopenExpiration
	jvm, gopher, node := f.serve("java", javaBatches), f.serve("go", golang), f.serve("javascript", javascript)
	threads, asyncio := f.serve("python", python), f.serve("python-asyncio", pythonAsyncio)
	f.awaitBalanced(jvm, gopher, node, threads, asyncio)

	// Each language continues at the checkpoints of others.
	gopher.signalClient(syscall.SIGKILL)
	threads.stop()
	f.awaitBalanced(jvm, node, asyncio)
	jvm.signalClient(syscall.SIGKILL)
	gopher = f.serve("go-2", golang)
	f.awaitBalanced(gopher, node, asyncio)
	f.verify()
}

func TestFleet_MemberAndClientsShareGroup(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 6)
	f.expiration = reopenExpiration
	f.start = "latest"
	member := f.member()
	f.awaitBalanced(member)
	jvm, node := f.serve("java", javaBatches), f.serve("javascript", javascript)
	f.awaitBalanced(member, jvm, node)
	jvm.signalClient(syscall.SIGKILL)
	f.awaitBalanced(member, node)
	member.stop()
	f.awaitBalanced(node)
	f.verify()
}

// Java's handler of single events writes checkpoints without an offset. Java continues at them. Go could not, and must
// leave the partition alone instead of starting at the latest event.
func TestTakeover_CheckpointWithoutOffsetSkipsNoEvents(t *testing.T) {
	t.Parallel()
	f := newFleet(t, 1)
	first := f.serve("java", java)
	f.awaitBalanced(first)
	first.stop()

	f.start = "latest"
	gopher := f.serve("go", golang)
	gopher.awaitReport("that it cannot claim the partition", 0, func(r report) bool {
		return strings.Contains(r.log, "checkpoint has no offset")
	})
	f.awaitBalanced(f.serve("java-2", java))
	f.verify()
}

func TestFleet_JavaAndSidecarRestart(t *testing.T) {
	t.Parallel()
	program := java.command(t)
	f := newFleet(t, 2)
	gateway, account := sidecarCommand(t)
	storage := "AZURE_STORAGE_CONNECTION_STRING=" + account

	sidecar, first := f.launch("sidecar", gateway), f.launch("java", program, storage)
	f.awaitBalanced(first)
	first.process.Kill()
	f.expiration = reopenExpiration
	second := f.launch("java-2", program, storage)
	f.awaitBalanced(second)

	sidecar.process.Kill()
	f.launch("sidecar-2", gateway)
	f.hub.Append("", 4) // A partition's second event is handled only after a checkpoint through the new sidecar.
	f.verify()
	f.awaitBalanced(second)
}
