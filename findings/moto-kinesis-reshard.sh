#!/usr/bin/env bash
# moto 5.2.7 (Python, fake of AWS) keeps writing to closed Kinesis shards, and duplicates records when shards merge.
#
# Needs:    Python 3 with venv.
# Expected: after a split or a merge, new records go to the open shards, and each record is stored once. A consumer that
#           has read all of a closed shard gets no next iterator, and moves on to the children.
# Seen:     new records still go to the closed parents, whose iterators never end. A merge also copies the parents' old
#           records to the child. So a consumer of the open shards gets no new record, and gets old ones again.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile moto==5.2.7 boto3==1.45.8 botocore==1.45.8

cat >main.py <<'PY'
import boto3
from moto import mock_aws

def put(stream, keys):
    for key in keys:
        kinesis.put_record(StreamName=stream, PartitionKey=key, Data=key)

def shards(stream):
    return kinesis.list_shards(StreamName=stream)["Shards"]

def show(stream):
    for number, shard in enumerate(shards(stream)):
        start = kinesis.get_shard_iterator(StreamName=stream, ShardId=shard["ShardId"], ShardIteratorType="TRIM_HORIZON")
        page = kinesis.get_records(ShardIterator=start["ShardIterator"])
        records = [record["Data"].decode() for record in page["Records"]]
        if "EndingSequenceNumber" not in shard["SequenceNumberRange"]:
            print(f"{stream}: open shard {number} has {records}")
            continue

        for _ in range(10):
            if page.get("NextShardIterator"):
                page = kinesis.get_records(ShardIterator=page["NextShardIterator"])
        print(f"{stream}: closed shard {number} has {records}; ends: {not page.get('NextShardIterator')}")

with mock_aws():
    kinesis = boto3.client("kinesis", region_name="us-east-1")

    # In both streams, a, b and c are written before the change, and d, e and f after it.
    kinesis.create_stream(StreamName="split", ShardCount=1)
    put("split", "abc")
    kinesis.split_shard(StreamName="split", ShardToSplit=shards("split")[0]["ShardId"], NewStartingHashKey=str(2**127))
    put("split", "def")
    show("split")

    kinesis.create_stream(StreamName="merge", ShardCount=2)
    put("merge", "abc")
    left, right = shards("merge")
    kinesis.merge_shards(StreamName="merge", ShardToMerge=left["ShardId"], AdjacentShardToMerge=right["ShardId"])
    put("merge", "def")
    show("merge")
PY
seen=$(venv/bin/python main.py)
want="split: closed shard 0 has ['a', 'b', 'c', 'd', 'e', 'f']; ends: False
split: open shard 1 has []
split: open shard 2 has []
merge: closed shard 0 has ['a', 'c']; ends: False
merge: closed shard 1 has ['b', 'd', 'e', 'f']; ends: False
merge: open shard 2 has ['a', 'c', 'b']"

printf 'expected: closed shards have a, b and c, and end; open shards have d, e and f\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
