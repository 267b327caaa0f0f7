// A consumer with the SDK for JavaScript, as described in ../../doc.go.

import { existsSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';

import { EventHubConsumerClient, earliestEventPosition } from '@azure/event-hubs';
import { BlobCheckpointStore } from '@azure/eventhubs-checkpointstore-blob';
import { ContainerClient } from '@azure/storage-blob';

const { EVENTHUB_CONNECTION_STRING, AZURE_STORAGE_CONNECTION_STRING, START, HOLD } = process.env;

const report = (kind, fields) => console.log(JSON.stringify({ kind, ...fields }));

async function handle(event, context) {
  const position = { partition: context.partitionId, n: event.sequenceNumber };
  report('handled', position);
  if (existsSync(HOLD)) {
    report('holding', position);
    while (existsSync(HOLD)) await sleep(20);
  }
  try {
    await context.updateCheckpoint(event);
  } catch (error) {
    report('rejected', { ...position, status: error.statusCode });
    throw error;
  }
  report('checkpointed', position);
}

report('started', { pid: process.pid });
const store = new BlobCheckpointStore(new ContainerClient(AZURE_STORAGE_CONNECTION_STRING, 'checkpoints'));
const client = new EventHubConsumerClient('$Default', EVENTHUB_CONNECTION_STRING, store, {
  loadBalancingOptions: { updateIntervalInMs: 2_000, partitionOwnershipExpirationIntervalInMs: 3_600_000 },
});
const subscription = client.subscribe(
  {
    async processEvents(events, context) {
      for (const event of events) await handle(event, context);
    },
    async processError(error, context) {
      console.error(`partition ${context.partitionId}: ${error.message}`);
    },
  },
  START === 'earliest' ? { startPosition: earliestEventPosition } : {},
);

process.on('SIGTERM', async () => {
  await subscription.close();
  await client.close();
  process.exit(0);
});
