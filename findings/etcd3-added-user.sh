#!/usr/bin/env bash
# etcd3 1.1.2 (npm) fails to release or acquire locks after the operator has added an unrelated user to etcd.
#
# Needs:    Debian 12, Node 20.
# Expected: the client has a valid password, so it authenticates again, as it does when its token expires.
# Seen:     with JWT tokens, a change to the users outdates every token, and the client does not recognize that error.
#           It recovers only when the token expires, here after 20 seconds. A new client works immediately.
set -euo pipefail
source "$(dirname "$0")/lib/etcd.bash"
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

head -c 32 /dev/urandom >key
ETCD_AUTH_TOKEN=jwt,priv-key=key,sign-method=HS256,ttl=20s start_etcd
npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . etcd3@1.1.2 @grpc/grpc-js@1.14.7 >/dev/null
cat >main.mjs <<'JS'
import { setTimeout as sleep } from 'node:timers/promises'
import { Etcd3 } from 'etcd3'

const hosts = process.env.ENDPOINT
const connect = () => new Etcd3({ hosts, auth: { username: 'root', password: 'example' } })
const report = async (step, call) => console.log(`${step}: ${await call.then(() => 'ok', error => error.message)}`)
const runJob = client => client.lock('reports').do(() => {})

const setup = new Etcd3({ hosts })
await setup.user('root').create('example')
await setup.user('root').addRole('root')
await setup.auth.authEnable()

// The operator adds a user while the worker holds a lock.
const worker = connect()
const lock = await worker.lock('invoices').acquire()
await connect().user('dashboard').create('example')
await report('release', lock.release())

await sleep(7000)
await report('another lock, 7 seconds later', runJob(worker))
await report('the same with a new client', runJob(connect()))

await sleep(16000)
await report('the old client, after its token has expired', runJob(worker))
process.exit()
JS
seen=$(node main.mjs)
want='release: 3 INVALID_ARGUMENT: etcdserver: revision of auth store is old
another lock, 7 seconds later: 3 INVALID_ARGUMENT: etcdserver: revision of auth store is old
the same with a new client: ok
the old client, after its token has expired: ok'

printf 'expected: every step is ok\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
