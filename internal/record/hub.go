package record

import "time"

// HubGeneration returns an event hub's creation time as the generation of a position, or "" if the time is zero.
func HubGeneration(created time.Time) string {
	if created.IsZero() {
		return ""
	}

	return created.UTC().Format(time.RFC3339Nano)
}
