#!/usr/bin/env bash
# pysyncobj 0.3.17 (Python, Raft) keeps renewing a lock whose acquisition timed out while the leader was paused.
#
# Needs:    Python 3.11.
# Expected: if tryAcquire raises a timeout, the lock is free again after autoUnlockTime at the latest.
# Seen:     the leader resumes and commits the request. The caller's background thread renews every lock that is
#           recorded under its ID, so other nodes are refused until the caller exits. The package releases a lock that
#           was granted too late, but only if the caller is still waiting for the answer.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --no-compile --quiet --disable-pip-version-check pysyncobj==0.3.17
cat >main.py <<'PY'
import multiprocessing
import os
import signal
import socket
import time
from pysyncobj import SyncObj, SyncObjConf, SyncObjException
from pysyncobj.batteries import ReplLockManager

def serve(address, peers, pipe):
    locks = ReplLockManager(autoUnlockTime=4)
    # With this election timeout, a pause of two seconds does not replace the leader.
    conf = SyncObjConf(raftMinTimeout=4, raftMaxTimeout=6, connectionTimeout=10)
    raft = SyncObj(address, peers, conf, consumers=[locks])
    while raft.getStatus()["leader"] is None:
        time.sleep(0.1)
    pipe.send(str(raft.getStatus()["leader"]) == address)

    while timeout := pipe.recv():
        try:
            acquired = locks.tryAcquire("invoices", sync=True, timeout=timeout)
            pipe.send("gets the lock" if acquired else "is refused")
        except SyncObjException as error:
            pipe.send(f"gets the error {error.errorCode}")

class Node:
    def __init__(self, address, peers):
        self.pipe, child = multiprocessing.Pipe()
        self.process = multiprocessing.Process(target=serve, args=(address, peers, child), daemon=True)
        self.process.start()

    def attempt(self, timeout):
        self.pipe.send(timeout)
        return self.pipe.recv()

def free_address():
    with socket.create_server(("127.0.0.1", 0)) as server:
        return f"127.0.0.1:{server.getsockname()[1]}"

addresses = {free_address() for _ in range(3)}
nodes = [Node(address, addresses - {address}) for address in addresses]
first, second, leader = sorted(nodes, key=lambda node: node.pipe.recv())

os.kill(leader.process.pid, signal.SIGSTOP)
try:
    print(f"the leader is paused: worker-1 {first.attempt(timeout=2)}")
finally:
    os.kill(leader.process.pid, signal.SIGCONT)

time.sleep(16)
print(f"four times autoUnlockTime later: worker-2 {second.attempt(timeout=10)}")

first.process.terminate()
time.sleep(6)
print(f"after worker-1 has exited: worker-2 {second.attempt(timeout=10)}")
PY
seen=$(venv/bin/python main.py)
want='the leader is paused: worker-1 gets the error Timeout
four times autoUnlockTime later: worker-2 is refused
after worker-1 has exited: worker-2 gets the lock'

printf 'expected: worker-2 gets the lock at its first attempt\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
