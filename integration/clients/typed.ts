// Only type-checked, never run: the package's types match the SDK's, even if npm has linked it from a directory.

import { type CheckpointStore, EventHubConsumerClient } from '@azure/event-hubs';
import { OwnershipLostError, TenureCheckpointStore } from 'eventhubs-checkpointstore-tenure';

const store = new TenureCheckpointStore({ endpoints: ['localhost:2379'] });
const sdkStore: CheckpointStore = store;
const client = new EventHubConsumerClient('$Default', 'Endpoint=sb://localhost', sdkStore);

client.subscribe({
  async processEvents(events, context) {
    const last = events.at(-1);
    if (last) await context.updateCheckpoint(last);
  },
  async processError(error) {
    if (error instanceof OwnershipLostError) console.error(error.code, error.transient);
  },
});

// @ts-expect-error: a misspelled option is rejected
new TenureCheckpointStore({ endpoint: 'localhost:2379' });
