// A consumer that uses the JavaScript SDK. It prints each event before checkpointing it. Its handler fails once, and
// ignores checkpoint errors in odd partitions. SIGTERM stops it.

import { EventHubConsumerClient } from '@azure/event-hubs';

import { TenureCheckpointStore } from '../../clients/javascript/index.js';

const { connectionString, hub, interval, expiration, start, store: options } = JSON.parse(process.argv[2]);

const report = (line) => process.stdout.write(`${JSON.stringify(line)}\n`);
const store = new TenureCheckpointStore(options);
const client = new EventHubConsumerClient('$Default', connectionString, hub, store, {
  loadBalancingOptions: {
    strategy: 'greedy',
    updateIntervalInMs: interval,
    partitionOwnershipExpirationIntervalInMs: expiration,
  },
});

let batches = 0;

const subscription = client.subscribe(
  {
    async processEvents(events, context) {
      if (events.length === 0) return;
      if (++batches === 5) {
        report({ failed: context.partitionId });
        throw new Error('this handler fails once');
      }
      for (const event of events) {
        report({ partition: context.partitionId, n: event.sequenceNumber });
        await context.updateCheckpoint(event).catch((error) => {
          if (context.partitionId % 2 === 0) throw error;
        });
      }
    },
    async processError(error, context) {
      report({ error: error.code ?? error.message, message: error.message, partition: context.partitionId });
    },
  },
  { startPosition: { offset: start }, maxBatchSize: 20, maxWaitTimeInSeconds: 1 },
);

process.on('SIGTERM', async () => {
  await subscription.close();
  await client.close();
  await store.close();
  report({ closed: true });
  process.exit(0);
});
