#!/usr/bin/env bash
# firehoser 1.3.6 (npm) reports a record as sent, without sending it, if it is queued while another is being retried.
#
# Needs:    Node 20.
# Expected: the promise of putRecord resolves after Firehose has accepted that record, as the documentation says.
# Seen:     until a flush has finished, including its retries, a queueable stream gives new records that flush's
#           promise. They are still in memory when it resolves, so a service that awaits all of its records and then
#           exits loses them. The Firehose client is a stand-in.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . \
  firehoser@1.3.6 aws-sdk@2.1693.0 >/dev/null
cat >main.js <<'JS'
const { QueueableDeliveryStream } = require('firehoser')
const { setTimeout: sleep } = require('node:timers/promises')

async function scenario (name, throttledRequests) {
  const stored = []
  let answered
  const firstAnswer = new Promise(resolve => { answered = resolve })
  const firehose = {
    putRecordBatch ({ Records }, done) {
      const throttled = throttledRequests-- > 0
      if (!throttled) stored.push(...Records.map(record => record.Data.trim()))

      const result = throttled ? { ErrorCode: 'ServiceUnavailableException' } : { RecordId: 'id' }
      setImmediate(() => {
        done(null, { FailedPutCount: throttled ? Records.length : 0, RequestResponses: Records.map(() => result) })
        answered()
      })
    }
  }

  // The queue is flushed every 5 s, and a retry waits for 1.5 s.
  const stream = new QueueableDeliveryStream('orders', 5000, 500, null, null, 1500, firehose)

  // Order 2 is queued shortly after Firehose has answered the request for order 1.
  const first = stream.putRecord('order 1')
  await firstAnswer
  await sleep(100)
  await Promise.all([first, stream.putRecord('order 2')])
  console.log(`${name}: both promises have resolved, stored: ${stored.join(', ')}`)
}

async function main () {
  await scenario('not throttled', 0)
  await scenario('throttled once', 1)
  process.exit()
}
main()
JS
seen=$(timeout 120 node main.js 2>stderr) || { cat stderr >&2; exit 1; }
want='not throttled: both promises have resolved, stored: order 1, order 2
throttled once: both promises have resolved, stored: order 1'

printf 'expected: both orders are stored when their promises have resolved\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
