#!/usr/bin/env bash
# Event Hubs consumers in Go (azeventhubs v2.0.2) and Node (@azure/eventhubs-checkpointstore-blob 2.0.0) do not see each
# other's checkpoints and partitions in the default consumer group.
#
# Needs:    Go 1.27, Node 26.
# Expected: both SDKs store them alike, so that a group can have consumers in both languages, or move from one to the
#           other. Azure's SDK teams agreed on one layout for that (issue 21352 of azure-sdk-for-go).
# Seen:     this works for a group named billing. But the default group is named $Default, which Node's store writes in
#           lower case and Go's does not. So a Go consumer claims the partition that a Node consumer owns, and gets it.
#           And a service that moves to Go loses its checkpoints: by default, it skips the events that waited.
set -euo pipefail
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null; rm -rf "$dir"' EXIT
cd "$dir"
export GOMODCACHE="$dir/mod" GOFLAGS='-mod=mod -modcacherw' GOWORK=off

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
for (const consumerGroup of ['billing', '$Default']) {
  const partition = {
    fullyQualifiedNamespace: 'shop.servicebus.windows.net', eventHubName: 'orders', consumerGroup, partitionId: '0'
  }
  await store.claimOwnership([{ ...partition, ownerId: 'node' }])
  await store.updateCheckpoint({ ...partition, offset: '4096', sequenceNumber: 100 })
}
JS
cat >main.go <<'GO'
package main

import (
	"context"
	"fmt"
	"os"

	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2"
	"github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2/checkpoints"
	"github.com/Azure/azure-sdk-for-go/sdk/storage/azblob/container"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func main() {
	ctx := context.Background()
	credential := must(container.NewSharedKeyCredential("shop", "a2V5"))
	client := must(container.NewClientWithSharedKeyCredential(os.Args[1], credential, nil))
	store := must(checkpoints.NewBlobStore(client, nil))
	namespace, hub := "shop.servicebus.windows.net", "orders"
	for _, group := range []string{"billing", azeventhubs.DefaultConsumerGroup} {
		found := must(store.ListCheckpoints(ctx, namespace, hub, group, nil))
		claim := azeventhubs.Ownership{
			FullyQualifiedNamespace: namespace, EventHubName: hub, ConsumerGroup: group, PartitionID: "0", OwnerID: "go",
		}
		granted := must(store.ClaimOwnership(ctx, []azeventhubs.Ownership{claim}, nil))
		fmt.Printf("%s: Go finds %d of 1 checkpoints from Node, and gets %d of 1 partitions that Node owns\n",
			group, len(found), len(granted))
	}
}
GO
{
  go mod init upstream && go get github.com/Azure/azure-sdk-for-go/sdk/messaging/azeventhubs/v2/checkpoints@v2.0.2
} 2>go.log || { cat go.log >&2; exit 1; }
node main.mjs "$url/shop/state"
seen=$(go run . "$url/shop/state")
want='billing: Go finds 1 of 1 checkpoints from Node, and gets 0 of 1 partitions that Node owns
$Default: Go finds 0 of 1 checkpoints from Node, and gets 1 of 1 partitions that Node owns'

printf 'expected: in both groups, 1 of 1 checkpoints and 0 of 1 partitions\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: the result was\n%s\n' "$want" >&2
  exit 1
fi
