#!/usr/bin/env bash
# etcd3aio 0.3.0 (Python) loses a lease on etcd 3.7.5 when its first token expires, although it refreshes its tokens.
#
# Needs:    Debian 12, Python 3.11, Go 1.26, OpenSSL.
# Expected: inside `token_refresher`, `keep_alive_context` keeps a lease alive. If it cannot, `alive` becomes false.
# Seen:     the keepalive sends the JWT token that the client had when it began. etcd 3.4.23 renews the lease even after
#           that token has expired, but etcd 3.7.5 does not. The client only logs the error, so the lock expires while
#           `alive` stays true and other requests succeed.
set -euo pipefail
dir=$(mktemp -d)
trap 'kill -KILL $(jobs -p) 2>/dev/null || true; wait 2>/dev/null; rm -rf "$dir"' EXIT
cd "$dir"

apt-get download 'etcd-server=3.4.23-*' 'etcd-client=3.4.23-*' >log 2>&1 || { cat log >&2; exit 1; }
for package in *.deb; do dpkg-deb -x "$package" .; done
{
  go mod init finding && go get go.etcd.io/etcd/server/v3@v3.7.5 && go build -o etcd go.etcd.io/etcd/server/v3
} >log 2>&1 || { cat log >&2; exit 1; }

openssl genrsa -out private.pem 2048 2>/dev/null
openssl rsa -in private.pem -pubout -out public.pem 2>/dev/null

python3 -m venv venv
venv/bin/pip install --no-compile --quiet --disable-pip-version-check etcd3aio==0.3.0 grpcio==1.86.1 protobuf==7.37.1
cat >main.py <<'PY'
import asyncio
import logging
import sys
from etcd3aio import Etcd3Client

# This collects the status codes of the failed keepalives, which are only logged.
codes = set()
handler = logging.Handler()
handler.emit = lambda record: codes.add(record.args[-1])
logging.getLogger("etcd3aio.lease").addHandler(handler)

async def main():
    async with Etcd3Client(sys.argv[1:]) as client, client.token_refresher("root", "example", interval=2):
        lease = await client.lease.grant(ttl=6)
        await client.kv.put("lock", "worker-1", lease=lease.ID)

        async with client.lease.keep_alive_context(lease.ID, ttl=6) as keepalive:
            await asyncio.sleep(25)
            held = bool((await client.kv.get("lock")).kvs)
            print(f"the lock is held: {held}, alive: {keepalive.alive}, logged: {sorted(codes)}")

asyncio.run(main())
PY

# run VERSION BINARY holds a lock for 25 s on a server whose tokens expire after 10 s.
run() {
  local endpoint
  endpoint=$(python3 -c 'import socket; print("%s:%d" % socket.create_server(("127.0.0.1", 0)).getsockname())')
  "$2" --data-dir "data-$1" --listen-client-urls "http://$endpoint" --advertise-client-urls "http://$endpoint" \
    --listen-peer-urls http://127.0.0.1:0 \
    --auth-token jwt,pub-key=public.pem,priv-key=private.pem,sign-method=RS256,ttl=10s >log 2>&1 &

  local ctl=(usr/bin/etcdctl --endpoints "$endpoint")
  until "${ctl[@]}" endpoint health >/dev/null 2>&1; do kill -0 $! || { cat log >&2; exit 1; }; sleep 0.1; done
  { "${ctl[@]}" user add root:example; "${ctl[@]}" user grant-role root root; "${ctl[@]}" auth enable; } >/dev/null

  echo "etcd $1: $(timeout 60 venv/bin/python main.py "$endpoint")" >>seen
  kill $!
  wait $! 2>/dev/null || true
}
run 3.4.23 usr/bin/etcd
run 3.7.5 ./etcd
seen=$(<seen)
want="etcd 3.4.23: the lock is held: True, alive: True, logged: []
etcd 3.7.5: the lock is held: False, alive: True, logged: ['UNAUTHENTICATED']"

printf 'expected: the lock is held on both servers\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
