#!/usr/bin/env bash
# @event-driven-io/emmett-postgresql 0.42.0 (npm) replays old events to a new processor that starts at the end.
#
# Needs:    Debian 12, Node 20.
# Expected: a new processor with startFrom "END" handles only the events that are appended after it has started.
# Seen:     the query for the last position sorts in ascending order, so "END" means after the first event. That is
#           correct for a store with one event. With more, all but the first are handled.
set -euo pipefail
source "$(dirname "$0")/lib/postgres.bash"
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . \
  @event-driven-io/emmett-postgresql@0.42.0 @event-driven-io/emmett@0.42.0 @event-driven-io/pongo@0.16.11 \
  pg@8.23.1 >/dev/null
start_postgres

cat >main.mjs <<'JS'
import { setTimeout } from "node:timers/promises";
import { getPostgreSQLEventStore, postgreSQLEventStoreConsumer } from "@event-driven-io/emmett-postgresql";

const connectionString = `postgresql://postgres@localhost/postgres?host=${process.cwd()}/data`;
const store = getPostgreSQLEventStore(connectionString);
await store.schema.migrate();
const place = (order) => store.appendToStream("orders", [{ type: "ordered", data: { order } }]);

// A new processor starts at the end, and one order arrives while it runs.
async function addProcessor(processorId, order) {
  const handled = [];
  const consumer = postgreSQLEventStoreConsumer({ connectionString });
  consumer.reactor({
    processorId,
    startFrom: "END",
    eachMessage: ({ data }) => { handled.push(data.order); },
    stopAfter: ({ data }) => data.order === order,
  });

  const stopped = consumer.start();
  await setTimeout(3000);
  await place(order);
  await stopped;
  await consumer.close();
  console.log(`started after order ${order - 1}: handles ${handled.join(", ")}`);
}

await place(1);
await addProcessor("emails", 2);

for (const order of [3, 4, 5]) await place(order);
await addProcessor("texts", 6);
await store.close();
JS
seen=$(timeout 60 node main.mjs)
want='started after order 1: handles 2
started after order 5: handles 2, 3, 4, 5, 6'

printf 'expected: each processor handles only the new order\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
