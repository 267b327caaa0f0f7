package lease

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/etcdrpc"
	"github.com/tenure-go/tenure/internal/retry"
)

// lockRecord is the record of a caller that holds a lock or waits for it.
type lockRecord struct {
	version
	lockValue

	lease          clientv3.LeaseID
	createRevision int64
}

// lockValue is the JSON value of a record.
type lockValue struct {
	Holder string `json:"holder"`

	// Lock is the name of a liveness lock. Only callers with an explicit Holder have one.
	Lock string `json:"lock,omitzero"`
}

// recordKey returns the key of a lease's record, in the format of etcd's concurrency package.
func recordKey(key string, id clientv3.LeaseID) string { return fmt.Sprintf("%s/%x", key, int64(id)) }

// getRecords reads the keys under a lock's prefix that may start with a hexadecimal number: from "-", the sign of a
// negative lease ID, through "f".
func getRecords(key string) clientv3.Op {
	return clientv3.OpGet(key+"/-", clientv3.WithRange(key+"/g"))
}

// queueOf returns the records of a lock, starting with the holder's. A key is a record only if it is named after its
// own lease. That excludes other programs' keys, the records of locks with nested keys, and copies that have lost their
// lease.
func queueOf(key string, kvs []*mvccpb.KeyValue) []lockRecord {
	var queue []lockRecord
	for _, kv := range kvs {
		record := lockRecord{
			version:        version{key: string(kv.Key), modRevision: kv.ModRevision},
			lease:          clientv3.LeaseID(kv.Lease),
			createRevision: kv.CreateRevision,
		}

		if record.lease == clientv3.NoLease || record.key != recordKey(key, record.lease) {
			continue
		}

		if json.Unmarshal(kv.Value, &record.lockValue) != nil || record.Holder == "" {
			// In etcd's concurrency package, the value is a candidate's name, or empty for a mutex.
			record.lockValue = lockValue{Holder: cmp.Or(string(kv.Value), fmt.Sprintf("lease %x", kv.Lease))}
		}

		queue = append(queue, record)
	}

	slices.SortFunc(queue, func(a, b lockRecord) int { return cmp.Compare(a.createRevision, b.createRevision) })
	return queue
}

// readQueue reads a lock's queue. It is the first request of a call, so it logs the reason for each retry.
func readQueue(ctx context.Context, keys clientv3.KV, key string, log *zap.Logger) (queue []lockRecord, err error) {
	err = persist(ctx, retry.NewBackoff(reclaimMinBackoff, reclaimMaxBackoff), func(attempt context.Context) error {
		found, err := keys.Do(clientv3.WithRequireLeader(attempt), getRecords(key))
		if err == nil {
			queue = queueOf(key, found.Get().Kvs)
			return nil
		}

		err = etcdrpc.Classify(err)
		if ctx.Err() == nil && retriableAtStart(err) {
			log.Warn("etcd does not respond (will retry)", zap.Error(err))
		}

		return err
	}, retriableAtStart)

	return queue, explainDenial(key, err)
}

// explainDenial annotates a permission error with the permission that the lock needs.
func explainDenial(key string, err error) error {
	if !errors.Is(err, tenure.ErrPermissionDenied) || etcdrpc.PasswordRefused(err) {
		return err
	}

	return fmt.Errorf("grant this etcd user the permission \"readwrite\" for the prefix %s/: %w", key, err)
}
