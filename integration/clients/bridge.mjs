// Exposes the JavaScript package's stores to a test, one JSON call per line.

import { readFileSync } from 'node:fs';
import { createInterface } from 'node:readline';

import { TenureCheckpointStore } from '../../clients/javascript/index.js';

const stores = new Map();

const SNAKE = {
  fullyQualifiedNamespace: 'fully_qualified_namespace',
  eventHubName: 'eventhub_name',
  consumerGroup: 'consumer_group',
  partitionId: 'partition_id',
  ownerId: 'owner_id',
  etag: 'etag',
  sequenceNumber: 'sequence_number',
  offset: 'offset',
  lastModifiedTimeInMs: 'last_modified_time',
};

const methods = {
  open: async (id, argument) => {
    const tls = argument.ca && { ca: readFileSync(argument.ca) };
    const token = argument.token_file && (() => readFileSync(argument.token_file, 'utf8'));
    stores.set(id, new TenureCheckpointStore({ ...argument, tls, token }));
  },
  list_ownership: (store, names) => store.listOwnership(...names),
  claim_ownership: (store, ownerships) => store.claimOwnership(ownerships.map(camel)),
  list_checkpoints: (store, names) => store.listCheckpoints(...names),
  update_checkpoint: (store, checkpoint) => store.updateCheckpoint(numbered(camel(checkpoint))),
  close: (store) => store.close(),
};

createInterface({ input: process.stdin }).on('line', (line) => {
  const { id, store, method, argument } = JSON.parse(line);
  methods[method](method === 'open' ? store : stores.get(store), argument).then(
    (result) => answer({ id, result: Array.isArray(result) ? result.map(snake) : null }),
    (error) => answer({ id, error: { code: error.code ?? '', message: error.message } }),
  );
});

function answer(value) {
  process.stdout.write(`${JSON.stringify(value, (_, v) => (typeof v === 'bigint' ? String(v) : v))}\n`);
}

// Sequence numbers arrive as strings, because JSON.parse would round them.
function numbered({ sequenceNumber: text, ...others }) {
  if (text === undefined) return others;
  const exact = BigInt(text);
  return { ...others, sequenceNumber: Number.isSafeInteger(Number(exact)) ? Number(exact) : exact };
}

function snake(record) {
  const renamed = Object.fromEntries(Object.entries(record).map(([name, value]) => [SNAKE[name], value]));
  if (renamed.last_modified_time) renamed.last_modified_time /= 1000;
  if (renamed.sequence_number !== undefined) renamed.sequence_number = String(renamed.sequence_number);
  return renamed;
}

function camel(record) {
  return Object.fromEntries(
    Object.entries(SNAKE).flatMap(([name, other]) => (record[other] === undefined ? [] : [[name, record[other]]])),
  );
}
