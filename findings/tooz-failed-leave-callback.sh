#!/usr/bin/env bash
# tooz 9.2.0 (Python) keeps assigning work to a member that has left, after an application's callback has failed once.
#
# Needs:    Debian 12, Python 3.11 with venv.
# Expected: two members leave, and the application's leave callback raises once. The next run_watchers catches up, and
#           the remaining member owns all devices.
# Seen:     the partitioner has already removed the first member, but the coordinator records the new membership only
#           after all callbacks have succeeded. Each later run_watchers repeats the first event, for which the
#           partitioner raises UnknownNode. The second member stays in the ring, and no live member owns its devices.
set -euo pipefail
source "$(dirname "$0")/lib/redis.bash"
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile tooz==9.2.0 redis==8.2.1
start_redis

cat >main.py <<'PY'
import os
from tooz import coordination

def join(name):
    coordinator = coordination.get_coordinator(f"redis://{os.environ['REDIS_SOCKET']}", name.encode())
    coordinator.start(start_heart=True)
    return coordinator, coordinator.join_partitioned_group(b"pollers")

def scenario(failures):
    leavers = [join(name)[0] for name in ["bob", "carol"]]
    alice, partitioner = join("alice")
    calls = 0

    # When a member leaves, Alice reads the list of devices again.
    def reload_devices(event):
        nonlocal calls
        calls += 1
        if calls <= failures:
            raise ConnectionError("the inventory is restarting")

    alice.watch_leave_group(b"pollers", reload_devices)
    for member in leavers:
        member.stop()

    results = []
    for _ in range(5):
        try:
            alice.run_watchers()
            results.append("ok")
        except Exception as error:
            results.append(type(error).__name__)

    members = len(alice.get_members(b"pollers").get())
    owns_all = all(partitioner.belongs_to_self(f"device-{i}") for i in range(300))
    print(f"callback failures {failures}, run_watchers:", *results)
    print(f"  members {members}, in the ring {len(partitioner.ring.nodes)}, Alice owns all devices: {owns_all}")
    alice.stop()

scenario(failures=0)
scenario(failures=1)
PY
seen=$(timeout 180 venv/bin/python main.py)
want='callback failures 0, run_watchers: ok ok ok ok ok
  members 1, in the ring 1, Alice owns all devices: True
callback failures 1, run_watchers: ConnectionError UnknownNode UnknownNode UnknownNode UnknownNode
  members 1, in the ring 2, Alice owns all devices: False'

printf 'expected: one error, after which Alice owns all devices\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
