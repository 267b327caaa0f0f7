package hublink

import (
	"strings"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/shell"
)

// AMQP error conditions that the SDK does not distinguish from a lost connection. Its error type has no Unwrap method
// (azeventhubs 2.0.2), so they can only be found in the text.
const (
	conditionBusy      = "com.microsoft:server-busy"
	conditionLimit     = "amqp:resource-limit-exceeded"
	conditionGeoOffset = "com.microsoft:georeplication:invalid-offset"
)

// Remedy returns what to do about a link that keeps failing, or "" if reopening it is enough.
func Remedy(err error) string {
	switch text := err.Error(); {
	case strings.Contains(text, conditionBusy):
		return "Event Hubs throttles this namespace: add throughput units, or wait"
	case strings.Contains(text, conditionLimit):
		return "the consumer group has the maximum number of readers: use other consumer groups for other programs"
	}

	return ""
}

// CheckpointRemedy returns what to do about a checkpoint at which Event Hubs refuses to start. It ends with a command,
// so end the sentence there: screens can then find the command, and add the operator's flags.
func CheckpointRemedy(group tenure.Group, partition string) string {
	reset := shell.Command("tenure checkpoint reset", group.String(), partition).With("--to", "earliest", "--force")

	return "the checkpoint may be past the partition's end, or belong to another event hub; to start at " +
		"the first event: " + reset.String()
}

// IsForeignOffset reports whether the offset is from before geo-replication was enabled for the namespace.
func IsForeignOffset(err error) bool { return strings.Contains(err.Error(), conditionGeoOffset) }
