#!/usr/bin/env bash
# async-kinesis 3.0.1 (Python) delivers a key's records out of order if its backlog spans two splits or one merge. Here
# kinesalite stands in for Kinesis.
#
# Needs:    Python 3 with venv, Node 20.
# Expected: the package promises to read a shard only after its parents are exhausted, which keeps each key in order.
# Seen:     that holds after one split. After a second one, the middle shard is itself a parent, and parents are read
#           without waiting. After a merge, the new shard waits for ParentShardId, but not for AdjacentParentShardId.
#           In both cases, a consumer that catches up handles newer updates of an account before older ones.
set -euo pipefail
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile async-kinesis==3.0.1 aiobotocore==3.11.0 \
  boto3==1.44.23 botocore==1.44.23
npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . kinesalite@3.3.3 >/dev/null
export AWS_ACCESS_KEY_ID=test AWS_SECRET_ACCESS_KEY=test AWS_DEFAULT_REGION=us-east-1

node -e 'const s = require("kinesalite")().listen(0, "127.0.0.1", () => console.log(s.address().port))' >port &
until [[ -s port ]]; do kill -0 $!; sleep 0.1; done

cat >main.py <<'PY'
import asyncio, itertools, sys, time
import boto3
from kinesis import Consumer

url = f"http://127.0.0.1:{sys.argv[1]}"
client = boto3.client("kinesis", endpoint_url=url)

class Stream:
    """Holds the numbered updates of one account."""

    def __init__(self, name, shards):
        self.name = name
        self.versions = itertools.count(1)
        client.create_stream(StreamName=name, ShardCount=shards)
        self.wait_until_active()

    def wait_until_active(self):
        client.get_waiter("stream_exists").wait(StreamName=self.name, WaiterConfig={"Delay": 1})
        time.sleep(1.5)  # kinesalite starts a new shard's sequence numbers one second ahead.

    def send(self, count):
        for version in itertools.islice(self.versions, count):
            self.last = version
            reply = client.put_record(StreamName=self.name, PartitionKey="account-7", Data=str(version))
        self.shard = reply["ShardId"]

    def shards(self):
        return {s["ShardId"]: s["HashKeyRange"] for s in client.list_shards(StreamName=self.name)["Shards"]}

    def split(self):
        middle = sum(map(int, self.shards()[self.shard].values())) // 2
        client.split_shard(StreamName=self.name, ShardToSplit=self.shard, NewStartingHashKey=str(middle))
        self.wait_until_active()

    def merge(self):
        [other] = self.shards().keys() - {self.shard}
        client.merge_shards(StreamName=self.name, ShardToMerge=other, AdjacentShardToMerge=self.shard)
        self.wait_until_active()

async def catch_up(stream):
    # The small record_limit stands in for a backlog that takes several fetches.
    handled = []
    async with Consumer(stream.name, endpoint_url=url, record_limit=1, sleep_time_no_records=0) as consumer:
        while len(handled) < stream.last:
            handled += [version async for version in consumer]
    print(f"{stream.name}: {len(handled)} updates,", "in order" if handled == sorted(handled) else "out of order")

for name, shards, changes in [
    ("one-split", 1, [Stream.split]),
    ("two-splits", 1, [Stream.split, Stream.split]),
    ("one-merge", 2, [Stream.merge]),
]:
    stream = Stream(name, shards)
    stream.send(8)
    for change in changes:
        change(stream)
        stream.send(2)
    asyncio.run(catch_up(stream))
PY
seen=$(timeout 240 venv/bin/python main.py "$(<port)")
want='one-split: 10 updates, in order
two-splits: 12 updates, out of order
one-merge: 10 updates, out of order'

printf 'expected: the updates are in order each time\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
