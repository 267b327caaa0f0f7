#!/usr/bin/env bash
# aws-kinesis-agg 4.2.8 (npm) swaps the partition keys of aggregated Kinesis records when some keys are numbers.
#
# Needs:    Node 20.
# Expected: each record comes out of the aggregate with the partition key that it went in with.
# Seen:     customer-9's record comes out under key 7, and 7's under customer-9, without an error. The writer moves keys
#           that are whole numbers below 2^32 - 1 to the front of the aggregate's key table, in ascending order, while
#           the records keep pointing at the old places. So every reader of the format gets the wrong keys, and a
#           consumer that keeps state for each key updates the wrong customer.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . aws-kinesis-agg@4.2.8 >/dev/null
cat >main.js <<'JS'
const { aggregate, deaggregateSync } = require('aws-kinesis-agg')

const fail = (err) => { throw err }
const records = ['customer-9', '42', '7'].map((key) => ({ partitionKey: key, data: Buffer.from(key) }))
aggregate(records, (sent, done) => {
  const received = { partitionKey: sent.partitionKey, sequenceNumber: '1', data: sent.data.toString('base64') }
  deaggregateSync(received, true, (err, out) => {
    if (err) fail(err)
    for (const { data, partitionKey } of out) {
      console.log(`sent with key ${Buffer.from(data, 'base64')}, received with key ${partitionKey}`)
    }
  })
  done()
}, () => {}, fail)
JS
seen=$(node main.js)
want='sent with key customer-9, received with key 7
sent with key 42, received with key 42
sent with key 7, received with key customer-9'

printf 'expected: each record is received with the key that it was sent with\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
