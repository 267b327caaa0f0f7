#!/usr/bin/env bash
# @event-driven-io/emmett 0.42.0 (npm) always resumes a processor at the checkpoint of its version 1. The in-memory
# checkpoint store hides that, because it ignores versions.
#
# Needs:    Debian 12, Node 20.
# Expected: a processor with version 2 resumes where it has stopped, as it does in memory.
# Seen:     with PostgreSQL, each restart repeats all invoices since the upgrade, and no error is reported.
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
import { getInMemoryDatabase, inMemoryReactor } from "@event-driven-io/emmett";
import { getPostgreSQLEventStore, postgreSQLEventStoreConsumer } from "@event-driven-io/emmett-postgresql";

const connectionString = `postgresql://postgres@localhost/postgres?host=${process.cwd()}/data`;
const store = getPostgreSQLEventStore(connectionString);
await store.schema.migrate();
const database = getInMemoryDatabase();

// The service starts, restarts, is upgraded, and restarts twice more. One order arrives before each start.
for (const [order, version] of [[1, 1], [2, 1], [3, 2], [4, 2], [5, 2]]) {
  await store.appendToStream("orders", [{ type: "ordered", data: { order } }]);

  // The events always come from PostgreSQL. Only the checkpoint store differs.
  for (const name of ["PostgreSQL", "memory"]) {
    const sent = [];
    const options = {
      processorId: "invoices",
      version,
      eachMessage: ({ data }) => { sent.push(data.order); },
      stopAfter: ({ data }) => data.order === order,
    };
    const processors = name === "memory" ? [inMemoryReactor({ ...options, connectionOptions: { database } })] : [];
    const consumer = postgreSQLEventStoreConsumer({ connectionString, processors });
    if (name === "PostgreSQL") consumer.reactor(options);

    await consumer.start();
    await consumer.close();
    console.log(`${name}: version ${version} sends ${sent.join(", ")}`);
  }
}
await store.close();
JS
seen=$(node main.mjs)
want="PostgreSQL: version 1 sends 1
memory: version 1 sends 1
PostgreSQL: version 1 sends 2
memory: version 1 sends 2
PostgreSQL: version 2 sends 3
memory: version 2 sends 3
PostgreSQL: version 2 sends 3, 4
memory: version 2 sends 4
PostgreSQL: version 2 sends 3, 4, 5
memory: version 2 sends 5"

printf 'expected: a restart repeats no invoice\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
