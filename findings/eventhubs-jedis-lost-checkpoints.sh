#!/usr/bin/env bash
# azure-messaging-eventhubs-checkpointstore-jedis 1.0.0-beta.1 (Maven) lists the checkpoint of only one partition.
#
# Needs:    Debian 12, Python 3, JDK 17, Maven.
# Expected: a consumer claims four partitions and writes a checkpoint for each. After a restart, it finds all four.
# Seen:     it finds the one that it wrote first, and no call fails. Redis has all four. The store lists partitions from
#           an index, and adds one only if the index or the partition's key is missing. But the claim has already
#           created that key. Ownerships are listed from the same index, so others see three partitions as unowned.
#           Azure has changed this code since (pull request 40379 of azure-sdk-for-java).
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
      <groupId>com.azure</groupId><artifactId>azure-messaging-eventhubs-checkpointstore-jedis</artifactId>
      <version>1.0.0-beta.1</version>
    </dependency>
  </dependencies>
</project>
XML
mvn --batch-mode --quiet -Dmaven.repo.local=repository -DoutputDirectory=lib \
  org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy-dependencies >&2
apt-get download redis-server redis-tools libjemalloc2 liblzf1 >log 2>&1 || { cat log >&2; exit 1; }
for package in *.deb; do dpkg-deb -x "$package" .; done

port=$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
LD_LIBRARY_PATH=$(printf '%s:' "$dir"/usr/lib/*-linux-gnu) \
  usr/bin/redis-server --bind 127.0.0.1 --port "$port" --save '' >log 2>&1 &
until grep -q 'Ready to accept' log; do kill -0 $! || { cat log >&2; exit 1; }; sleep 0.1; done

cat >Main.java <<'JAVA'
import com.azure.messaging.eventhubs.checkpointstore.jedis.JedisCheckpointStore;
import com.azure.messaging.eventhubs.models.*;
import java.util.List;
import redis.clients.jedis.JedisPool;

public class Main {
    public static void main(String[] args) {
        String namespace = "shop.servicebus.windows.net", hub = "orders", group = "billing";
        var pool = new JedisPool("127.0.0.1", Integer.parseInt(args[0]));
        var store = new JedisCheckpointStore(pool);
        for (var id : List.of("0", "1", "2", "3")) {
            var claim = new PartitionOwnership().setFullyQualifiedNamespace(namespace).setEventHubName(hub)
                .setConsumerGroup(group).setPartitionId(id).setOwnerId("worker-1");
            store.claimOwnership(List.of(claim)).single().block(); // fails unless the claim is granted
            store.updateCheckpoint(new Checkpoint().setFullyQualifiedNamespace(namespace).setEventHubName(hub)
                .setConsumerGroup(group).setPartitionId(id).setOffset(4096L).setSequenceNumber(7L)).block();
        }

        var redis = pool.getResource();
        long stored = redis.keys("*/" + group + "/*").stream().filter(key -> redis.hexists(key, "checkpoint")).count();
        System.out.println("checkpoints in Redis: " + stored);

        var restarted = new JedisCheckpointStore(pool);
        System.out.println("partitions with a listed checkpoint: "
            + restarted.listCheckpoints(namespace, hub, group).map(Checkpoint::getPartitionId).collectList().block());
        System.out.println("partitions with a listed owner: " + restarted.listOwnership(namespace, hub, group)
            .map(PartitionOwnership::getPartitionId).collectList().block());
        System.exit(0);
    }
}
JAVA
javac -nowarn -cp 'lib/*' Main.java 2>log.java || { cat log.java >&2; exit 1; }
seen=$(java -cp '.:lib/*' Main "$port" 2>log.java) || { cat log.java >&2; exit 1; }
want='checkpoints in Redis: 4
partitions with a listed checkpoint: [0]
partitions with a listed owner: [0]'

printf 'expected: both listings have all four partitions\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
