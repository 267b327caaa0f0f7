#!/usr/bin/env bash
# futurist 3.5.0 (Python, periodic tasks) stops all pollers after one pool process is killed, and counts no failure.
#
# Needs:    Python 3.11 with venv.
# Expected: a poll whose process is killed counts as failed and is passed to on_failure. The worker then gets a new pool
#           from executor_factory, or start returns.
# Seen:     the worker keeps the broken pool, so no device is polled again. Only the log reports errors: on_failure is
#           not called, the watchers count no failure, and the worker is still running.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile futurist==3.5.0

cat >main.py <<'PY'
import logging, os, signal, threading, time
from pathlib import Path
import futurist
from futurist import periodics

logging.disable(logging.ERROR)
fault = Path("fault")
failures = []
pools = []

@periodics.periodic(0.2)
def poll(device):
    # This stands in for the OOM killer, and happens once.
    if device == "camera" and fault.exists():
        fault.unlink()
        os.kill(os.getpid(), signal.SIGKILL)

def new_pool():
    pools.append(futurist.ProcessPoolExecutor(3))
    return pools[-1]

worker = periodics.PeriodicWorker([(poll, (device,), {}) for device in ["camera", "meter", "pump"]],
                                  executor_factory=new_pool, on_failure=lambda *args, **_: failures.append(args))
thread = threading.Thread(target=worker.start, daemon=True)
thread.start()

def report(event):
    watchers = list(worker.iter_watchers())
    before = [watcher.runs for watcher in watchers]
    time.sleep(5)
    polled = sum(watcher.runs > runs for watcher, runs in zip(watchers, before))
    print(f"{event}: devices polled {polled}, failures counted {sum(watcher.failures for watcher in watchers)},",
          f"on_failure calls {len(failures)}, pools {len(pools)}, running {thread.is_alive()}")

report("at the start")

fault.touch()
while fault.exists():
    time.sleep(0.1)
time.sleep(2)
report("after a kill")
PY
seen=$(timeout 180 venv/bin/python main.py)
want='at the start: devices polled 3, failures counted 0, on_failure calls 0, pools 1, running True
after a kill: devices polled 0, failures counted 0, on_failure calls 0, pools 1, running True'

printf 'expected: a failure is reported, and polling resumes or the worker stops\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
