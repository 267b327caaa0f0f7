#!/usr/bin/env bash
# zake 0.2.2 (Python, a fake of kazoo and ZooKeeper) reports a node's version as its czxid, a common fencing token.
#
# Needs:    Debian 12, Python 3 with venv, Java.
# Expected: as with ZooKeeper, a node's czxid never changes, and a new leader's node has a higher one.
# Seen:     it starts at 0 for every leader, and grows with each update. A former leader that has updated its node has a
#           higher token than its successor.
set -euo pipefail
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile zake==0.2.2 kazoo==2.11.0 six==1.17.0
apt-get download libzookeeper-java libslf4j-java libnetty-java libcommons-cli-java libcommons-io-java \
  libdropwizard-metrics-java libsnappy-java >log 2>&1 || { cat log >&2; exit 1; }
for package in *.deb; do dpkg-deb -x "$package" .; done

PORT=$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
export PORT
printf 'dataDir=data\nclientPortAddress=127.0.0.1\nclientPort=%s\nadmin.enableServer=false\n' "$PORT" >zoo.cfg
java -cp 'usr/share/java/*' org.apache.zookeeper.server.ZooKeeperServerMain zoo.cfg >log 2>&1 &

cat >main.py <<'PY'
import logging, os
from kazoo.client import KazooClient
from zake.fake_client import FakeClient

logging.disable()
storage = FakeClient().storage
clients = {
    "ZooKeeper": lambda: KazooClient(f"127.0.0.1:{os.environ['PORT']}"),
    "zake": lambda: FakeClient(storage=storage),
}
for name, new_client in clients.items():
    # Alice becomes the leader and publishes her status. Her session then ends.
    alice = new_client()
    alice.start(timeout=90)
    alice.create("/leader", b"starting", ephemeral=True)
    first = alice.exists("/leader").czxid
    alice.set("/leader", b"ready")
    last = alice.exists("/leader").czxid
    alice.stop()

    # Bob takes over.
    bob = new_client()
    bob.start(timeout=90)
    bob.create("/leader", b"starting", ephemeral=True)
    token = bob.exists("/leader").czxid
    bob.stop()

    order = "higher" if token > last else "lower" if token < last else "equal"
    print(f"{name}: Alice's token {'is constant' if first == last else 'changes'}, and Bob's is {order}")
PY
seen=$(venv/bin/python main.py)
want="ZooKeeper: Alice's token is constant, and Bob's is higher
zake: Alice's token changes, and Bob's is lower"

printf 'expected: the new leader has the higher token\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
