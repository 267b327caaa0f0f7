#!/usr/bin/env bash
# firm-queue 1.0.0 (Python, job queue on SQL databases) does not recover a dead worker's job if all supervisors use
# threads.
#
# Needs:    Python 3.11 with venv.
# Expected: both kinds of supervisor recover a job once its worker's heartbeat is older than alive_threshold. The
#           package's README offers crash recovery with either.
# Seen:     ThreadSupervisor writes heartbeats, but never checks their age. At startup it recovers only jobs whose worker
#           has no record, and a crash leaves the record. So restarts do not help. ForkSupervisor recovers the job.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile firm-queue==1.0.0 firm-core==1.0.0 \
  SQLAlchemy==2.1.10 alembic==1.20.1 croniter==8.0.1

cat >main.py <<'PY'
import os, signal, subprocess, sys, time
from pathlib import Path
from firm.queue import configure, job, schema
from firm.queue.supervisor import ForkSupervisor, SupervisorConfig, ThreadSupervisor

runtime = configure(database_url="sqlite:///jobs.db")
config = SupervisorConfig(heartbeat_interval=0.5, alive_threshold=3)

@job()
def send(invoice):
    if "die" in sys.argv:
        os.kill(os.getpid(), signal.SIGKILL)
    Path(f"sent.{invoice}").touch()

def start_worker(*args):
    return subprocess.Popen([sys.executable, "main.py", *args], stdout=sys.stderr)

def is_sent(invoice, within):
    for _ in range(within):
        time.sleep(1)
        if Path(f"sent.{invoice}").exists():
            return True
    return False

def main():
    # A worker is killed during the first job.
    schema.create_all(runtime.engine)
    send.enqueue(0)
    assert start_worker("thread", "die").wait() == -signal.SIGKILL

    # Three workers replace it in turn. Each has five times alive_threshold to recover the job.
    for invoice, mode in enumerate(["thread", "thread", "fork"], start=1):
        send.enqueue(invoice)
        worker = start_worker(mode)
        try:
            print(f"{mode}: runs a new job: {is_sent(invoice, 40)}, recovers the abandoned job: {is_sent(0, 15)}")
        finally:
            worker.terminate()
            worker.wait()

if "fork" in sys.argv:
    ForkSupervisor(runtime, config).start()
elif "thread" in sys.argv:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    with ThreadSupervisor(runtime, config):
        time.sleep(90)
else:
    main()
PY
seen=$(venv/bin/python main.py 2>log.python) || { cat log.python >&2; exit 1; }
want='thread: runs a new job: True, recovers the abandoned job: False
thread: runs a new job: True, recovers the abandoned job: False
fork: runs a new job: True, recovers the abandoned job: True'

printf 'expected: the first replacement recovers the job\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
