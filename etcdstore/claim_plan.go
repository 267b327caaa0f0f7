package etcdstore

// claimRequest is what the caller asks of the claim of one partition.
type claimRequest struct {
	owner   string // "" relinquishes the partition
	restart bool   // see ClaimOptions.Restart
	isExact bool   // see ClaimOptions.isExact
	steal   bool   // the caller has named the record to replace, in ClaimOptions.Steal
	etag    int64  // that record's ModRevision; 0 if the caller has named none, or expects none
}

// claimKind is what a claim does to the ownership record, depending on what etcd finds:
//
//	                     | the expected record | no record | another record
//	claimCreate          | (expects none)      | put       | lose
//	claimReplace         | put                 | lose      | lose
//	claimReplaceReleased | put                 | put       | lose
//	claimRenew           | put                 | put       | lose
//	claimConfirm         | keep                | put       | lose
//
// claimReplace does not accept "no record", although that would save a request when the record is gone. A late copy of
// such a claim would succeed after the partition has been released.
type claimKind int

const (
	claimCreate          claimKind = iota // the partition has no record
	claimReplace                          // it has a record that the caller has listed, or one without an owner
	claimReplaceReleased                  // this store has released it, but may not have deleted the record yet
	claimRenew                            // the owner has it already, and gets a new Claim with a new fence
	claimConfirm                          // the owner has it already, and keeps its Claim
)

// claimPlan determines a claim's transaction.
type claimPlan struct {
	kind      claimKind
	revision  int64  // the ModRevision of the expected record; 0 with claimCreate
	continues *Claim // with claimRenew and claimConfirm: the owner's existing Claim
}

// createsIfDeleted reports whether the claim also succeeds if the record that it expects has been deleted.
func (p claimPlan) createsIfDeleted() bool {
	return p.kind == claimReplaceReleased || p.kind == claimRenew || p.kind == claimConfirm
}

// planExactly returns the plan that expects exactly the record with this ModRevision, or none if it is 0.
func planExactly(revision int64) claimPlan {
	if revision == 0 {
		return claimPlan{kind: claimCreate}
	}

	return claimPlan{kind: claimReplace, revision: revision}
}

// planClaim decides which record a claim may replace. known is the store's view of the partition, and may be nil. It
// does no I/O. The caller must hold Store.mu.
func planClaim(request claimRequest, known *entry) claimPlan {
	// If the record is not this store's, the store knows nothing that the caller does not.
	if known == nil || known.claim == nil || request.isExact {
		return planExactly(request.etag)
	}

	// Another process may have claimed the partition since we did, and the caller has listed its record. That ETag is
	// newer than anything we know, so it decides.
	if request.etag > known.revision {
		return planExactly(request.etag)
	}

	previous := known.claim
	previousOwner := previous.record.OwnerID

	// No handler is running for a released record, so the claim need not wait for its deletion. There are two exceptions.
	// A caller with an ETag wants to replace that record and no other. And if the release is still writing its last
	// checkpoint, a new record would fence that write off, and the next run would repeat events.
	if previous.released {
		if request.etag == 0 && previous.lastWrites == 0 {
			return claimPlan{kind: claimReplaceReleased, revision: known.revision}
		}

		return planExactly(request.etag)
	}

	// The partition was relinquished through this store, so any owner may have it.
	isRelinquished := previousOwner == "" && request.owner != ""
	if isRelinquished && !request.steal {
		return planExactly(known.revision)
	}

	// The owner is claiming again. If its Claim is still valid, a read can confirm that without a write.
	//
	// Either plan creates the record if it is missing. Then another client has deleted it, and the partition is unowned.
	// Or our lease has expired, and etcd rejects the put.
	if previousOwner == request.owner {
		if !request.restart && previous.isValid() {
			return claimPlan{kind: claimConfirm, revision: known.revision, continues: previous}
		}

		return claimPlan{kind: claimRenew, revision: known.revision, continues: previous}
	}

	// The owner relinquishes the partition with the ETag of its Claim. If the lease was lost since, a reclaim has
	// rewritten the record without telling the owner, and that ETag would lose.
	if request.owner == "" && request.etag == previous.revision {
		return planExactly(known.revision)
	}

	// The record belongs to another owner on this store, which is treated like one in another process.
	return planExactly(request.etag)
}
