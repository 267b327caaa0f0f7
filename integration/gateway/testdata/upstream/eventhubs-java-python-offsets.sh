#!/usr/bin/env bash
# After one checkpoint by azure-messaging-eventhubs 5.21.5 (Maven), Python can read no checkpoint of the group.
#
# Needs:    Node 26, Python 3 with venv, JDK 25, Maven.
# Expected: a Java handler that calls updateCheckpoint() stores the event's offset and sequence number, whether it
#           handles single events or batches. A Python consumer of the same group continues there.
# Seen:     a handler of single events stores only the sequence number, without an error. Its context sets the
#           checkpoint's numeric offset, and the blob store writes only the string offset. Java itself continues at the
#           sequence number. Python's store fails to list the checkpoints of all partitions, including intact ones.
set -euo pipefail
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null; rm -rf "$dir"' EXIT
cd "$dir"

cat >pom.xml <<'XML'
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>shop</groupId><artifactId>billing</artifactId><version>0</version>
  <dependencies>
    <dependency>
      <groupId>com.azure</groupId><artifactId>azure-messaging-eventhubs</artifactId><version>5.21.5</version>
    </dependency>
    <dependency>
      <groupId>com.azure</groupId><artifactId>azure-messaging-eventhubs-checkpointstore-blob</artifactId><version>1.21.5</version>
    </dependency>
  </dependencies>
</project>
XML
mvn --batch-mode --quiet -Dmaven.repo.local=repository -DoutputDirectory=lib \
  org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy-dependencies >&2
python3 -m venv venv
venv/bin/pip install --quiet azure-eventhub==5.15.1 azure-eventhub-checkpointstoreblob==1.2.0

# azurite stands in for Azure's Blob Storage, on this machine.
npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . azurite@3.35.0 >/dev/null
export AZURITE_ACCOUNTS=shop:a2V5
node_modules/.bin/azurite-blob --blobPort 0 --inMemoryPersistence --disableTelemetry --skipApiVersionCheck --loose >log 2>&1 &
until url=$(grep -o 'http://[0-9.:]*' log); do kill -0 $! || { cat log >&2; exit 1; }; sleep 0.1; done
export STORAGE="DefaultEndpointsProtocol=http;AccountName=shop;AccountKey=a2V5;BlobEndpoint=$url/shop"

cat >Main.java <<'JAVA'
import com.azure.messaging.eventhubs.EventData;
import com.azure.messaging.eventhubs.checkpointstore.blob.BlobCheckpointStore;
import com.azure.messaging.eventhubs.models.*;
import com.azure.storage.blob.BlobContainerClientBuilder;
import java.util.List;
import java.util.TreeMap;

public class Main {
    public static void main(String[] args) {
        var container = new BlobContainerClientBuilder()
            .connectionString(System.getenv("STORAGE")).containerName("checkpoints").buildAsyncClient();
        container.createIfNotExists().block();
        var store = new BlobCheckpointStore(container);
        var partition = new PartitionContext("shop.servicebus.windows.net", "orders", "billing", args[1]);
        var event = new EventData("order") { // as received from an event hub
            @Override public Long getSequenceNumber() { return 7L; }
            @Override public Long getOffset() { return 4096L; }
            @Override public String getOffsetString() { return "4096"; }
        };
        // The processor passes these contexts to processEventBatch and processEvent.
        if (args[0].equals("batch")) new EventBatchContext(partition, List.of(event), store, null).updateCheckpoint();
        else new EventContext(partition, event, store, null).updateCheckpoint();
        var blob = container.getBlobAsyncClient("shop.servicebus.windows.net/orders/billing/checkpoint/" + args[1]);
        var stored = new TreeMap<>(blob.getProperties().block().getMetadata());
        System.out.println("Java's " + args[0] + " handler stores " + stored);
        System.exit(0);
    }
}
JAVA
cat >main.py <<'PY'
import os
from azure.eventhub.extensions.checkpointstoreblob import BlobCheckpointStore

store = BlobCheckpointStore.from_connection_string(os.environ["STORAGE"], "checkpoints")
try:
    listed = store.list_checkpoints("shop.servicebus.windows.net", "orders", "billing")
    print("Python lists", {checkpoint["partition_id"]: checkpoint["offset"] for checkpoint in listed})
except KeyError as error:
    print(f"Python fails with {error!r}")
PY
javac -nowarn -cp 'lib/*' Main.java 2>log.java || { cat log.java >&2; exit 1; }
checkpoint() { java -cp '.:lib/*' Main "$@" 2>log.java || { cat log.java >&2; exit 1; }; }
seen=$(checkpoint batch 0 && venv/bin/python main.py && checkpoint event 1 && venv/bin/python main.py)
want="Java's batch handler stores {offset=4096, sequencenumber=7}
Python lists {'0': '4096'}
Java's event handler stores {sequencenumber=7}
Python fails with KeyError('offset')"

printf 'expected: both handlers store the offset, and Python lists both checkpoints\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: the result was\n%s\n' "$want" >&2
  exit 1
fi
