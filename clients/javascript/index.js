// A CheckpointStore for @azure/event-hubs that uses etcd. See README.md.

import { Session, findCommand, partitionKey } from './session.js';

export { OwnershipLostError, TenureError } from './errors.js';

const RELEASE_TIMEOUT = 3_000;

export class TenureCheckpointStore {
  #session;
  #claims = new Map(); // this process's latest claim of each partition, with an empty owner id if it was lost or released
  #lists = new Map(); // the latest ownerships of each group

  constructor({
    endpoints = [],
    command = process.env.TENURE_COMMAND || 'tenure',
    args = [],
    address,
    timeout = 10_000,
    sessionTimeout = 30_000,
    ...others
  } = {}) {
    const service = address?.trim();
    const program = service ? undefined : findCommand(command.trim());
    const etcd = [endpoints].flat().join(',');
    const all = [...(etcd ? ['--endpoints', etcd] : []), '--log-level', 'warn', ...args];
    this.#session = new Session(
      { command: program, args: all, address: service, timeout, sessionTimeout, ...others },
      this.#claims,
    );
  }

  async listOwnership(fullyQualifiedNamespace, eventHubName, consumerGroup) {
    const group = toGroup({ fullyQualifiedNamespace, eventHubName, consumerGroup });
    const key = JSON.stringify(group);
    try {
      const { ownerships } = await this.#session.call('list_ownership', group, { retry: true });
      this.#lists.set(key, ownerships);
    } catch (error) {
      // The SDK lists ownerships when it closes, and cannot close if that fails, so return the previous list. A running
      // client gets the error from its next claim.
      if (!error.transient || !this.#lists.has(key)) throw error;
    }
    return this.#lists.get(key).map(fromOwnership);
  }

  async claimOwnership(partitionOwnership) {
    if (partitionOwnership.length === 0) return [];
    const ownerships = partitionOwnership.map((o) => ({
      ...toGroup(o),
      partition_id: o.partitionId,
      owner_id: o.ownerId,
      ...(o.etag && { etag: o.etag }),
    }));
    const isRelease = ownerships.every((o) => o.owner_id === '');
    let claimed;
    try {
      claimed = await this.#session.call('claim_ownership', { ownerships }, isRelease ? { timeout: RELEASE_TIMEOUT } : {});
    } catch (error) {
      if (!isRelease) throw error;
      claimed = { ownerships: [] }; // The SDK cannot close if this fails. Ending the session also releases them.
    }
    for (const o of ownerships) this.#claims.set(partitionKey(o), { ...o, owner_id: '' });
    for (const o of claimed.ownerships) this.#claims.set(partitionKey(o), o);
    return claimed.ownerships.map(fromOwnership);
  }

  async listCheckpoints(fullyQualifiedNamespace, eventHubName, consumerGroup) {
    const group = toGroup({ fullyQualifiedNamespace, eventHubName, consumerGroup });
    const { checkpoints } = await this.#session.call('list_checkpoints', group, { retry: true });
    return checkpoints.map((c) => ({
      fullyQualifiedNamespace,
      eventHubName,
      consumerGroup,
      partitionId: c.partition_id,
      // Numbers outside ±(2^53-1), which no event hub reaches, are strings.
      sequenceNumber: typeof c.sequence_number === 'string' ? BigInt(c.sequence_number) : c.sequence_number,
      offset: c.offset,
    }));
  }

  async updateCheckpoint(checkpoint) {
    await this.#session.call(
      'update_checkpoint',
      {
        checkpoint: {
          ...toGroup(checkpoint),
          partition_id: checkpoint.partitionId,
          sequence_number:
            typeof checkpoint.sequenceNumber === 'bigint' ? String(checkpoint.sequenceNumber) : checkpoint.sequenceNumber,
          offset: checkpoint.offset,
        },
      },
      { retry: true },
    );
  }

  /** Releases all partitions and ends the session. */
  async close() {
    await this.#session.close();
  }
}

const toGroup = ({ fullyQualifiedNamespace, eventHubName, consumerGroup }) => ({
  fully_qualified_namespace: fullyQualifiedNamespace,
  eventhub_name: eventHubName,
  consumer_group: consumerGroup,
});

const fromOwnership = (o) => ({
  fullyQualifiedNamespace: o.fully_qualified_namespace,
  eventHubName: o.eventhub_name,
  consumerGroup: o.consumer_group,
  partitionId: o.partition_id,
  ownerId: o.owner_id,
  lastModifiedTimeInMs: Date.now() - o.age_ms,
  etag: o.etag,
});
