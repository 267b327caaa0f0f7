// Variations of consumer.js, after the SDK's samples and documentation. The argument selects one, which returns its
// subscription.

import { setTimeout as sleep } from 'node:timers/promises';

import { MessagingError, earliestEventPosition } from '@azure/event-hubs';

import { client, closeOnSigterm, handlers, options, report, store } from './consumer.js';

async function checkHealth() {
  for (;;) {
    const listed = await store.listOwnership(client.fullyQualifiedNamespace, client.eventHubName, '$Default');
    const owned = listed.filter((ownership) => ownership.ownerId);
    report('health', { ages: owned.map((ownership) => (Date.now() - ownership.lastModifiedTimeInMs) / 1000) });
    await sleep(500);
  }
}

// Returns a handler whose first attempt at event 5 of partition 0 fails as the SDK's producer does on a throttled hub.
function throttledOnce() {
  let failed = false;

  return async (events, context) => {
    if (!failed && context.partitionId === '0' && events[0]?.sequenceNumber === 5) {
      failed = true;
      throw Object.assign(new MessagingError('the hub is throttled'), { code: 'ServerBusyError', retryable: true });
    }

    await handlers.processEvents(events, context);
  };
}

const usages = {
  'fixed-partition': () => client.subscribe(process.env.PARTITION, handlers, options),

  batches: () => client.subscribe(handlers, { ...options, maxBatchSize: 5, maxWaitTimeInSeconds: 1 }),

  'start-positions': () =>
    client.subscribe(handlers, { startPosition: { 0: earliestEventPosition, 1: { sequenceNumber: 6 } } }),

  'health-check'() {
    checkHealth();
    return client.subscribe(handlers, options);
  },

  async 'stop-and-start'() {
    let first;
    let handled = 0;
    await new Promise((resolve) => {
      async function processEvents(events, context) {
        await handlers.processEvents(events, context);
        handled += events.length;
        if (handled === 20) resolve();
      }
      first = client.subscribe({ ...handlers, processEvents }, options);
    });

    await first.close();
    report('stopped');
    return client.subscribe(handlers, options);
  },

  'catch-rejection'() {
    const processEvents = (events, context) => handlers.processEvents(events, context).catch(() => {});
    return client.subscribe({ ...handlers, processEvents }, options);
  },

  'throw-retryable': () => client.subscribe({ ...handlers, processEvents: throttledOnce() }, options),

  'wrap-errors'() {
    const handleAndCheckpoint = throttledOnce();

    // This is the advice in docs/blob-gateway/clients.md.
    async function processEvents(events, context) {
      try {
        await handleAndCheckpoint(events, context);
      } catch (cause) {
        throw new Error('the batch failed', { cause });
      }
    }

    return client.subscribe({ ...handlers, processEvents }, options);
  },

  'fail-once'() {
    let failed = false;
    async function processEvents(events, context) {
      if (!failed && context.partitionId === '0' && events[0]?.sequenceNumber === 5) {
        failed = true;
        report('handled', { partition: '0', n: 5 });
        throw new Error('the database is unavailable');
      }
      await handlers.processEvents(events, context);
    }
    return client.subscribe({ ...handlers, processEvents }, options);
  },
};

closeOnSigterm(await usages[process.argv[2]]());
