package serve

import (
	"context"
	"errors"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/etcd/txn"
	"github.com/tenure-go/tenure/internal/record"
)

// On Blob storage each container has its own ownerships and checkpoints, so programs use one per application, or a new
// one to read everything again. Here they would share the group's, and each would get only some of the events. So a
// group belongs to the container of its first claim or checkpoint.

const containerRemedy = "give each application its own consumer group; " +
	"to read events again, keep the container and use tenure checkpoint reset"

// refusalLife is how long a refused container makes the gateway unready. A Processor repeats its request sooner.
const refusalLife = 2 * time.Minute

// containerErr returns an error if the client's container was refused recently. Python and Java keep running then, and
// if their pods were ready, a rollout would replace all that can read events.
func (p *clientProcess) containerErr() error {
	p.mu.Lock()
	defer p.mu.Unlock()

	if time.Since(p.refusedAt) >= refusalLife {
		return nil
	}

	return errors.New("the program's consumer group belongs to another container: " + containerRemedy)
}

// checkContainer returns an error if the group belongs to another container. It writes nothing.
func (c *blobClient) checkContainer(ctx context.Context, group tenure.Group, container string) error {
	if c.isGroupsContainer(group, container) {
		return nil
	}

	session := c.process.server.store.Session()
	kv, err := session.Txn.Record(ctx, session.Keys.Control(group, record.ControlContainer))
	if err != nil {
		return err
	}

	return c.compareContainer(ctx, group, container, kv)
}

// recordContainer gives the group a container if it has none, and returns an error if another one was faster.
func (c *blobClient) recordContainer(ctx context.Context, group tenure.Group, container string) error {
	session := c.process.server.store.Session()
	key := session.Keys.Control(group, record.ControlContainer)
	get := clientv3.OpGet(key)
	put := clientv3.OpPut(key, string(record.Encode(record.Container{Name: container})))

	for !c.isGroupsContainer(group, container) {
		isMissing := []clientv3.Cmp{txn.Unchanged(key, 0)}
		response, err := session.Txn.Commit(ctx, isMissing, []clientv3.Op{put, get}, []clientv3.Op{get})
		if err != nil {
			return nil //nolint:nilerr // The client's own write has succeeded, and its next one tries again.
		}

		kv := response.Record(len(response.Responses) - 1)
		if containerOf(kv) != "" {
			return c.compareContainer(ctx, group, container, kv)
		}

		// A put would not make this record binding, see containerOf.
		isSame := []clientv3.Cmp{txn.Unchanged(key, kv.GetModRevision())}
		if _, err := session.Txn.Commit(ctx, isSame, []clientv3.Op{clientv3.OpDelete(key)}, nil); err != nil {
			return nil //nolint:nilerr // As above.
		}
	}

	return nil
}

// containerOf returns the container to which a record binds its group, or "". The record may be nil or corrupt.
//
// Earlier versions accept a second container, and overwrite the record with its name. That may be the name of a tool
// that has set one checkpoint, which must not lock the fleet out. So only a record that was never overwritten binds.
func containerOf(kv *mvccpb.KeyValue) string {
	if kv.GetVersion() != 1 {
		return ""
	}

	found, _ := record.Decode[record.Container](kv.Value)
	return found.Name
}

// compareContainer returns an error if a record binds the group to another container, and remembers if it is this one.
func (c *blobClient) compareContainer(
	ctx context.Context, group tenure.Group, container string, kv *mvccpb.KeyValue,
) error {
	bound := containerOf(kv)
	if bound != "" && bound != container {
		c.process.log.Error("group belongs to another container", zap.Stringer("group", group),
			zap.Strings("containers", []string{bound, container}), zap.String("remedy", containerRemedy))

		c.process.mu.Lock()
		c.process.refusedAt = time.Now()
		c.process.mu.Unlock()

		return blobUnsupported("the consumer group belongs to the container %q, not %q: %s",
			bound, container, containerRemedy)
	}

	// Without a lease, the next request reads the record again. This one must not wait for that.
	now, cancel := context.WithCancel(ctx)
	cancel()

	term, _ := c.process.keeper.Term(now)

	c.mu.Lock()
	defer c.mu.Unlock()

	c.groups[group].container = bound
	c.groups[group].knownIn = term

	return nil
}

// isGroupsContainer reports whether the group is already known to belong to a container. That ends with the lease,
// because etcd may have lost the record together with it.
func (c *blobClient) isGroupsContainer(group tenure.Group, container string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()

	g := c.groups[group]

	return g.container == container && g.knownIn != nil && g.knownIn.Err() == nil
}
