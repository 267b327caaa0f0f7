package lease

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/etcd/etcdrpc"
	"github.com/tenure-go/tenure/internal/etcd/leaserpc"
	"github.com/tenure-go/tenure/internal/retry"
)

// lockRecord is the record of a caller that holds a lock or waits for it, or the holdover of such a record.
//
// A holdover has the same place in the queue as its record. If a former etcd leader revokes the record's lease, the
// callers behind it therefore keep waiting, until its process has stopped using the lock (see holdover.go).
type lockRecord struct {
	version
	lockValue

	lease clientv3.LeaseID
	place int64 // the CreateRevision of the caller's record
}

// lockValue is the JSON value of a record.
type lockValue struct {
	Holder string `json:"holder"`

	// Lock is the name of a liveness lock. Only callers with an explicit Holder have one.
	Lock string `json:"lock,omitzero"`

	// HoldsOver is the CreateRevision of the record that a holdover stands in for. It is 0 in all other records.
	HoldsOver int64 `json:"holds_over,omitzero"`
}

func (v lockValue) encode() string {
	value, _ := json.Marshal(v) //nolint:errchkjson // Strings and numbers can always be encoded.
	return string(value)
}

// recordKey returns the key of a lease's record, in the format of etcd's concurrency package.
//
// The key gets no prefix, so that etcd's own Mutex can share the lock. A release that changed this would have two
// holders during its rollout.
func recordKey(key string, id clientv3.LeaseID) string { return fmt.Sprintf("%s/%x", key, int64(id)) }

// holdoverKey returns the key of a record's holdover on a lease.
func holdoverKey(record string, id clientv3.LeaseID) string {
	return fmt.Sprintf("%s.%x", record, int64(id))
}

// putHoldoverOf returns the argument of [Term.UseHoldover] for a record.
func putHoldoverOf(r lockRecord) func(clientv3.LeaseID) []clientv3.Op {
	value := r.lockValue
	value.HoldsOver = r.place

	return func(id clientv3.LeaseID) []clientv3.Op {
		return []clientv3.Op{clientv3.OpPut(holdoverKey(r.key, id), value.encode(), clientv3.WithLease(id))}
	}
}

// isHoldoverKey reports whether name is the key of a holdover in a lock's queue, on the given lease.
func isHoldoverKey(key, name string, id clientv3.LeaseID) bool {
	record, hasSuffix := strings.CutSuffix(name, holdoverKey("", id))
	recordLease, err := strconv.ParseInt(strings.TrimPrefix(record, key+"/"), 16, 64)

	return hasSuffix && err == nil && record == recordKey(key, clientv3.LeaseID(recordLease))
}

// getRecords reads the keys under a lock's prefix that may start with a hexadecimal number: from "-", the sign of a
// negative lease ID, through "f".
func getRecords(key string) clientv3.Op {
	return clientv3.OpGet(key+"/-", clientv3.WithRange(key+"/g"))
}

// queueOf returns the records of a lock, starting with the holder's. A key is a record only if its name ends with its
// own lease. That excludes other programs' keys, the records of locks with nested keys, and copies that have lost their
// lease.
func queueOf(key string, kvs []*mvccpb.KeyValue) []lockRecord {
	var queue []lockRecord
	for _, kv := range kvs {
		record := lockRecord{
			version: version{key: string(kv.Key), modRevision: kv.ModRevision},
			lease:   clientv3.LeaseID(kv.Lease),
			place:   kv.CreateRevision,
		}

		isRecord := record.key == recordKey(key, record.lease)
		if record.lease == clientv3.NoLease || (!isRecord && !isHoldoverKey(key, record.key, record.lease)) {
			continue
		}

		if json.Unmarshal(kv.Value, &record.lockValue) != nil || record.Holder == "" {
			// In etcd's concurrency package, the value is a candidate's name, or empty for a mutex.
			record.lockValue = lockValue{Holder: cmp.Or(string(kv.Value), fmt.Sprintf("lease %x", kv.Lease))}
		}

		if !isRecord {
			record.place = record.HoldsOver
		}

		queue = append(queue, record)
	}

	// A record comes after its holdovers. The next caller follows the last of them, and a release deletes the record last.
	slices.SortFunc(queue, func(a, b lockRecord) int {
		return cmp.Or(cmp.Compare(a.place, b.place), cmp.Compare(b.HoldsOver, a.HoldsOver))
	})

	return queue
}

// readQueue reads a lock's queue. It is the first request of a call, so it logs the reason for each retry.
func readQueue(ctx context.Context, keys clientv3.KV, key string, log *zap.Logger) (queue []lockRecord, err error) {
	wait := retry.NewBackoff(reclaimMinBackoff, reclaimMaxBackoff)
	err = leaserpc.Persist(ctx, wait, func(attempt context.Context) error {
		found, err := keys.Do(etcdrpc.RequireLeader(attempt), getRecords(key))
		if err == nil {
			queue = queueOf(key, found.Get().Kvs)
			return nil
		}

		err = etcdrpc.Classify(err)
		if ctx.Err() == nil && leaserpc.RetriableAtStart(err) {
			log.Warn("etcd does not respond (will retry)", zap.Error(err))
		}

		return err
	}, leaserpc.RetriableAtStart)

	return queue, explainDenial(key, err)
}

// explainDenial annotates a permission error with the permission that the lock needs.
func explainDenial(key string, err error) error {
	if !errors.Is(err, tenure.ErrPermissionDenied) || etcdrpc.PasswordRefused(err) {
		return err
	}

	return fmt.Errorf("grant this etcd user the permission \"readwrite\" for the prefix %s/: %w", key, err)
}
