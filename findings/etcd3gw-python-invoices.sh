#!/usr/bin/env bash
# etcd3gw 2.0.0 (Python, locks and leases in etcd) lets all workers into a block that one lock guards.
#
# Needs:    Debian 12, Python 3.
# Expected: a worker that reaches `with client.lock("invoices")` waits until the other one has left the block, or gets
#           an error.
# Seen:     both are in it at once, and each customer gets two invoices. The block tries to take the lock once, and runs
#           whether it has got it or not.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

# The Python package and what it needs are those of Debian 12.
{
  apt-get download etcd-server python3-etcd3gw=2.0.0-2 python3-certifi python3-chardet python3-futurist python3-idna \
    python3-pbr python3-pkg-resources python3-requests python3-six python3-urllib3
} >log 2>&1 || { cat log >&2; exit 1; }
for package in *.deb; do dpkg-deb -x "$package" .; done

cat >main.py <<'PY'
import socket
import subprocess
import threading
import time
from etcd3gw import Etcd3Client

def free_port():
    with socket.create_server(("127.0.0.1", 0)) as server:
        return server.getsockname()[1]

port = free_port()
url, peer = f"http://127.0.0.1:{port}", f"http://127.0.0.1:{free_port()}"
etcd = subprocess.Popen([
    "usr/bin/etcd", "--listen-client-urls", url, "--advertise-client-urls", url, "--listen-peer-urls", peer,
    "--initial-advertise-peer-urls", peer, "--initial-cluster", f"default={peer}"
], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)

def new_client():
    return Etcd3Client(host="127.0.0.1", port=port, api_path="/v3/")

both = threading.Barrier(2, timeout=10)
seen = []

def send_invoices(name):
    with new_client().lock("invoices", ttl=60):
        try:
            both.wait()  # It returns when both workers are here.
            seen.append(f"{name} sends the invoices beside another one")
        except threading.BrokenBarrierError:
            seen.append(f"{name} sends the invoices alone")

try:
    while True:
        try:
            new_client().status()
            break
        except Exception:
            time.sleep(0.1)
    workers = [threading.Thread(target=send_invoices, args=(f"worker-{i}",)) for i in (1, 2)]
    for worker in workers:
        worker.start()
    for worker in workers:
        worker.join()
finally:
    etcd.kill()
print("\n".join(sorted(seen)))
PY
seen=$(PYTHONPATH=usr/lib/python3/dist-packages /usr/bin/python3 -S main.py)
want='worker-1 sends the invoices beside another one
worker-2 sends the invoices beside another one'

printf 'expected: each worker sends invoices alone\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
