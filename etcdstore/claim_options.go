package etcdstore

import (
	"time"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/validate"
)

// ClaimOptions configures [Store.Claim].
type ClaimOptions struct {
	// Steal lists records from [Store.ListOwnership] to steal, if they are unchanged. An entry without an ETag requires
	// that the partition has no record. Entries for partitions that are not being claimed are ignored. Defaults to
	// none, so partitions with other owners are not claimed.
	Steal []tenure.Ownership

	// Keep also returns the claims that the owner already holds, as the same pointers. Use it in a loop that claims all
	// partitions that the process should own. Defaults to false, which reports them as [ErrAlreadyClaimed].
	Keep bool

	// Restart replaces the claims that the owner already holds with new ones. Use it when restarting a handler, to
	// fence off checkpoints from anything that the previous run left behind. Defaults to false.
	Restart bool

	// Explain returns the reason a partition moves and its previous owner, or "" for either if it is unknown. Both are
	// stored in the record and are informational. Defaults to what the store can infer.
	//
	// Not stable: this is for Tenure's own packages, and may change or be removed in any release.
	Explain func(partition string) (reason, previousOwner string)

	// Address is stored in the records, so that a balancer.Directory can find the owner. It has the same form as
	// balancer.Options.Address. Defaults to none.
	Address string

	// OnPaused, if set, makes each claim also compare that its partition is not paused, as by "tenure partition pause".
	// Claim omits a paused partition, and calls OnPaused for it before it returns. That holds with Keep and Restart too:
	// the owner must then release the partition itself. Defaults to nil, which ignores all pauses but those
	// after a loss of etcd's data.
	//
	// The tenure command expects only members of package balancer to obey a pause.
	//
	// Not stable: this is for Tenure's own packages, and may change or be removed in any release.
	OnPaused func(partition string)

	// isProcessor sets [tenure.Ownership].Processor in the records, which allows members of package balancer to steal
	// their share of the partitions from this owner. If a claim with Restart times out and succeeds later, the store then
	// keeps the partition until the owner claims or releases it. The old claim ends with an error that matches none of
	// those that [Claim.Err] lists.
	isProcessor bool

	// host is the owner's machine or pod. The tenure command and the monitor show it if the owner ID is a UUID.
	host string

	// isExact replaces only the records in Steal, whatever the store knows about its own.
	isExact bool
}

// wanted returns the ownerships to claim, or all problems with the arguments.
func (s *Store) wanted(
	group tenure.Group, owner string, partitions []string, options *ClaimOptions,
) ([]tenure.Ownership, error) {
	problems := validate.Group(group)
	problems.At("owner").Text("", owner)
	problems.At("ClaimOptions").Address(options.Address)
	problems.At("ClaimOptions").Text("Host", options.host)

	now := time.Now().UTC()
	seen := make(map[string]bool, len(partitions))
	wanted := make([]tenure.Ownership, len(partitions))

	for i, id := range partitions {
		ownership := tenure.Ownership{
			Group:            group,
			PartitionID:      id,
			OwnerID:          owner,
			LastModifiedTime: now,
			Since:            now,
			Processor:        options.isProcessor,
			Address:          options.Address,
			Host:             options.host,
		}

		if options.Explain != nil {
			ownership.Reason, ownership.PreviousOwner = options.Explain(id)
		}

		problems.Element("partitions", i).Name("", id)
		problems.Check(!seen[id], "", id, "each partition once")
		problems.Text("Reason", ownership.Reason)
		problems.Text("PreviousOwner", ownership.PreviousOwner)
		s.session.Keys.CheckOwnership(problems, ownership)

		seen[id] = true
		wanted[i] = ownership
	}

	for i, listed := range options.Steal {
		problems.Element("ClaimOptions.Steal", i).
			Check(listed.Group == group, "Group", listed.Group, "the claimed group "+group.String())
	}

	return wanted, problems.Err()
}

// maxPreviousOwner limits the length of the previous owner's ID, because validation covers only the new owner's.
const maxPreviousOwner = 4 << 10

// explain fills in the informational fields of a new record: Since, PreviousOwner and Reason. continues is the owner's
// existing claim, and listed is the record that the caller wants to steal. Either may be nil.
func explain(wanted *tenure.Ownership, continues *Claim, listed *tenure.Ownership) {
	// The partition does not move, so the record keeps the reason of its last move.
	if continues != nil {
		wanted.Since = continues.record.Since
		wanted.PreviousOwner = continues.record.PreviousOwner
		wanted.Reason = continues.record.Reason

		return
	}

	reason := "taken from its owner"
	switch {
	case wanted.OwnerID == "":
		reason = "relinquished"
	case listed == nil || listed.ETag == "":
		reason = "it was unowned"
	case listed.LastModifiedTime.IsZero():
		// The caller knows only the ETag, so any reason would be a guess.
		reason = ""
	case listed.OwnerID == "":
		reason = "relinquished by its owner"
	case listed.OwnerID == wanted.OwnerID:
		reason = "restarted by its owner"
		wanted.Since = listed.Since
	}

	// What ClaimOptions.Explain has returned takes precedence.
	knowsPreviousOwner := listed != nil && len(listed.OwnerID) <= maxPreviousOwner
	if wanted.PreviousOwner == "" && knowsPreviousOwner {
		wanted.PreviousOwner = listed.OwnerID
	}

	if wanted.Reason == "" {
		wanted.Reason = reason
	}
}
