package checker

import (
	"encoding/json"
	"net/url"
	"slices"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// The kinds of records that the checks examine, as they appear in keys. Changes within a revision sort in this order.
const (
	Assignment = "assignment"
	Checkpoint = "checkpoint"
	Failure    = "failure" // after "report/"
	Holdover   = "holdover"
	Ownership  = "ownership"
)

// Change is a change of a record in etcd.
type Change struct {
	Kind, Partition string
	Group           string // the key up to the kind
	Revision        int64
	Deleted         bool
	Leased          bool
	Received        time.Duration // when the recorder received it

	// The content of the record, unless it was deleted.
	OwnerID        string `json:"owner_id"`
	SequenceNumber int64  `json:"sequence_number"`
	WriteID        string `json:"write_id"`
}

// Changes returns the changes in events, in order. If a revision changes a checkpoint and an ownership, these are the
// former owner's last checkpoint and its release, so the checkpoint comes first.
func Changes(events []*clientv3.Event) []Change {
	var all []Change
	for _, event := range events {
		all = append(all, changeOf(event))
	}
	slices.SortStableFunc(all, func(a, b Change) int {
		if a.Revision == b.Revision {
			return strings.Compare(a.Kind, b.Kind)
		}
		return int(a.Revision - b.Revision)
	})
	return all
}

func changeOf(event *clientv3.Event) Change {
	var c Change
	deleted := event.Type == clientv3.EventTypeDelete
	unreadable := !deleted && json.Unmarshal(event.Kv.Value, &c) != nil
	c.Revision, c.Deleted, c.Leased = event.Kv.ModRevision, deleted, event.Kv.Lease != 0
	parts := strings.Split(string(event.Kv.Key), "/")
	if len(parts) < 2 || unreadable {
		return c
	}
	c.Kind = parts[len(parts)-2]
	c.Group = strings.TrimSuffix(strings.Join(parts[:len(parts)-2], "/"), "/report") + "/"
	c.Partition, _ = url.PathUnescape(parts[len(parts)-1])
	return c
}
