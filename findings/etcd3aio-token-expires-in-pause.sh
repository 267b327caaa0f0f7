#!/usr/bin/env bash
# etcd3aio 0.3.0 (Python) cannot authenticate again if its token expires while its etcd 3.4.23 member is paused.
#
# Needs:    Debian 12, Python 3.11, OpenSSL.
# Expected: `token_refresher` has a valid password, so it gets a new token at its first attempt after the pause.
# Seen:     it attaches the expired JWT token to each request to authenticate, which this etcd rejects. The client
#           cannot acquire a lock until the program clears the token. The refresher's next attempt then succeeds.
set -euo pipefail
source "$(dirname "$0")/lib/etcd-cluster.bash"
dir=$(mktemp -d)
trap 'kill -KILL $(jobs -p) 2>/dev/null || true; wait 2>/dev/null; rm -rf "$dir"' EXIT
cd "$dir"

openssl genrsa -out private.pem 2048 2>/dev/null
openssl rsa -in private.pem -pubout -out public.pem 2>/dev/null
jwt='--auth-token jwt,pub-key=public.pem,priv-key=private.pem,sign-method=RS256,ttl=10s'
start_cluster "$jwt" "$jwt" "$jwt"
make_leader 1
{ ctl 1 user add root:example; ctl 1 user grant-role root root; ctl 1 auth enable; } >/dev/null

python3 -m venv venv
venv/bin/pip install --no-compile --quiet --disable-pip-version-check etcd3aio==0.3.0 grpcio==1.86.1 protobuf==7.37.1
cat >main.py <<'PY'
import asyncio
import logging
import os
import signal
import sys
from etcd3aio import Etcd3Client
from etcd3aio.errors import EtcdError

logging.disable()

async def attempt(client):
    try:
        async with client.lock("invoices"):
            return "gets the lock"
    except EtcdError as error:
        return f"raises {type(error).__name__}"

async def main():
    follower_pid = int(sys.argv[1])
    endpoint = sys.argv[2].removeprefix("http://")
    async with Etcd3Client([endpoint]) as client, client.token_refresher("root", "example", interval=3):
        await asyncio.sleep(13)
        print("after one token lifetime:", await attempt(client))

        # The client's member is paused for longer than a token's lifetime.
        os.kill(follower_pid, signal.SIGSTOP)
        await asyncio.sleep(13)
        os.kill(follower_pid, signal.SIGCONT)
        await asyncio.sleep(30)
        print("ten refresh intervals after the pause:", await attempt(client))

        client.set_token(None)
        await asyncio.sleep(6)
        print("two intervals after the token is cleared:", await attempt(client))

asyncio.run(main())
PY
seen=$(timeout 120 venv/bin/python main.py "$(jobs -p | tail -1)" "${urls[3]}")
want='after one token lifetime: gets the lock
ten refresh intervals after the pause: raises EtcdUnauthenticatedError
two intervals after the token is cleared: gets the lock'

printf 'expected: the client gets the lock each time\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
