#!/usr/bin/env bash
# @deliveryhero/dynamodb-lock 2.0.0 (npm) does not release locks when a process shuts down as the README shows.
#
# Needs:    Node 20.
# Expected: releaseAllLocks releases all locks of the process, as releaseLock does with one. The README calls that a
#           graceful shutdown.
# Seen:     it deletes nothing from DynamoDB and only stops renewing. So with each deployment, the work stands still for a
#           lease duration, which is 20 s unless set.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . \
  @deliveryhero/dynamodb-lock@2.0.0 @aws-sdk/client-dynamodb@3.1186.0 @aws-sdk/lib-dynamodb@3.1186.0 >/dev/null
cat >main.js <<'JS'
const { dynamoDBLockClientFactory } = require('@deliveryhero/dynamodb-lock')

// It stands in for DynamoDB, with a table of one item.
let item
const check = (isMet) => {
  if (!isMet) throw Object.assign(new Error('the condition is not met'), { name: 'ConditionalCheckFailedException' })
}
const isLatest = ({ ExpressionAttributeValues: values }) => item?.recordVersionNumber === values[':recordVersionNumber']
const table = {
  get: async () => ({ Item: item }),
  put: async ({ Item }) => {
    check(!item)
    item = Item
  },
  update: async (request) => {
    check(isLatest(request))
    for (const [name, value] of Object.entries(request.ExpressionAttributeValues)) {
      if (name.startsWith(':new')) item[name.slice(4)] = value
    }
  },
  delete: async (request) => {
    check(isLatest(request))
    item = undefined
  }
}

async function main () {
  const options = { leaseDurationInMs: 6000, prolongEveryMs: 1000 }
  for (const release of ['releaseLock', 'releaseAllLocks']) {
    const [stopping, starting] = [dynamoDBLockClientFactory(table), dynamoDBLockClientFactory(table)]
    const lock = await stopping.lock('jobs', 'billing', options)
    await stopping[release](lock)
    const released = Date.now()
    const next = await starting.lock('jobs', 'billing', options)
    console.log(`${release}: the next process gets the lock after ${Math.floor((Date.now() - released) / 3000) * 3} s`)
    await starting.releaseLock(next)
  }
}
main()
JS
seen=$(node main.js)
want='releaseLock: the next process gets the lock after 0 s
releaseAllLocks: the next process gets the lock after 6 s'

printf 'expected: 0 s for both\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
