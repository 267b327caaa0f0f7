#!/usr/bin/env bash
# @azure/eventhubs-checkpointstore-blob 2.0.0 (npm) can give one partition to two Event Hubs consumers.
#
# Needs:    Node 26.
# Expected: if two consumers claim a partition that has had no owner yet, one gets it and the other is refused.
# Seen:     both get it. The store checks a claim's etag only if it has one, and a partition's first claim has none. So
#           consumers that start together on an empty container can open the same partitions and handle the same events.
set -euo pipefail
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null; rm -rf "$dir"' EXIT
cd "$dir"

# azurite stands in for Azure's Blob Storage, on this machine.
npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . \
  @azure/eventhubs-checkpointstore-blob@2.0.0 @azure/storage-blob@12.32.0 azurite@3.35.0 >/dev/null
export AZURITE_ACCOUNTS=shop:a2V5
node_modules/.bin/azurite-blob --blobPort 0 --inMemoryPersistence --disableTelemetry --skipApiVersionCheck >log 2>&1 &
until url=$(grep -o 'http://[0-9.:]*' log); do kill -0 $! || { cat log >&2; exit 1; }; sleep 0.1; done

cat >main.mjs <<'JS'
import { ContainerClient, StorageSharedKeyCredential } from '@azure/storage-blob'
import { BlobCheckpointStore } from '@azure/eventhubs-checkpointstore-blob'

const container = new ContainerClient(process.argv[2], new StorageSharedKeyCredential('shop', 'a2V5'))
await container.create()
const store = new BlobCheckpointStore(container)
const [fullyQualifiedNamespace, eventHubName, consumerGroup] = ['shop.servicebus.windows.net', 'orders', 'billing']

const owners = await store.listOwnership(fullyQualifiedNamespace, eventHubName, consumerGroup)
console.log(`partition 0 has ${owners.length} owners`)
for (const ownerId of ['worker-1', 'worker-2']) {
  const claim = { fullyQualifiedNamespace, eventHubName, consumerGroup, partitionId: '0', ownerId }
  const granted = await store.claimOwnership([claim])
  console.log(`${ownerId} claims partition 0: ${granted.length ? 'granted' : 'refused'}`)
}
JS
seen=$(node main.mjs "$url/shop/ownership")
want='partition 0 has 0 owners
worker-1 claims partition 0: granted
worker-2 claims partition 0: granted'

printf 'expected: worker-2 is refused\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: the result was\n%s\n' "$want" >&2
  exit 1
fi
