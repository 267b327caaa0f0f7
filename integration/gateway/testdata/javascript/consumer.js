// A consumer with the SDK for JavaScript, as described in ../../doc.go.

import { existsSync, realpathSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import { fileURLToPath } from 'node:url';

import { EventHubConsumerClient, earliestEventPosition } from '@azure/event-hubs';
import { BlobCheckpointStore } from '@azure/eventhubs-checkpointstore-blob';
import { ContainerClient } from '@azure/storage-blob';

const { EVENTHUB_CONNECTION_STRING, AZURE_STORAGE_CONNECTION_STRING, START, INTERVAL, EXPIRATION, HOLD } = process.env;

export const report = (kind, fields) => console.log(JSON.stringify({ kind, ...fields }));

export const store = new BlobCheckpointStore(new ContainerClient(AZURE_STORAGE_CONNECTION_STRING, 'checkpoints'));

export const client = new EventHubConsumerClient('$Default', EVENTHUB_CONNECTION_STRING, store, {
  loadBalancingOptions: {
    updateIntervalInMs: INTERVAL * 1000,
    partitionOwnershipExpirationIntervalInMs: EXPIRATION * 1000,
  },
});

export const options = START === 'earliest' ? { startPosition: earliestEventPosition } : {};

export const handlers = {
  // Reports a batch, which by default has at most one event, and writes the checkpoint of its last event.
  async processEvents(events, context) {
    if (events.length === 0) return;
    for (const event of events) report('handled', { partition: context.partitionId, n: event.sequenceNumber });

    const last = events.at(-1);
    const position = { partition: context.partitionId, n: last.sequenceNumber };
    if (existsSync(HOLD)) {
      report('holding', position);
      while (existsSync(HOLD)) await sleep(20);
    }

    try {
      await context.updateCheckpoint(last);
    } catch (error) {
      report('rejected', { ...position, status: error.statusCode });
      throw error;
    }
    report('checkpointed', position);
  },
  async processInitialize(context) {
    report('opened', { partition: context.partitionId });
  },
  async processClose(_reason, context) {
    report('closed', { partition: context.partitionId });
  },
  async processError(error, context) {
    console.error(`partition ${context.partitionId}: ${error.message}`);
  },
};

export function closeOnSigterm(subscription) {
  process.on('SIGTERM', async () => {
    await subscription.close();
    await client.close();
    process.exit(0);
  });
}

report('started', { pid: process.pid });

const isMain = realpathSync(process.argv[1]) === fileURLToPath(import.meta.url);
if (isMain) closeOnSigterm(client.subscribe(handlers, options));
