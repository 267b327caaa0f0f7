#!/usr/bin/env bash
# cotyledon 2.2.0 (Python, a supervisor of worker processes) adds workers only when another worker exits.
#
# Needs:    Python 3.11 with venv.
# Expected: if a reload hook calls reconfigure(workers=4), two more workers start.
# Seen:     the supervisor compares the counts only after SIGCHLD. By default, a reload restarts the workers, which
#           hides this. If the workers implement reload and keep running, workers 2 and 3 do not start until an
#           unrelated worker dies.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile cotyledon==2.2.0

cat >main.py <<'PY'
import os, signal, subprocess, sys, time
from pathlib import Path
import cotyledon

class Poller(cotyledon.Service):
    def run(self):
        Path(f"{self.worker_id}.pid").write_text(str(os.getpid()))

    def reload(self):
        pass  # A poller keeps its connections during a reload.

def supervise():
    def grow():
        manager.reconfigure(service, workers=4)
        Path("reconfigured").touch()

    manager = cotyledon.ServiceManager()
    service = manager.add(Poller, workers=2)
    manager.register_hooks(on_reload=grow)
    manager.run()

def wait_for(*names):
    deadline = time.monotonic() + 30
    while not all(os.path.exists(name) for name in names):
        assert time.monotonic() < deadline, f"missing one of {names}"
        time.sleep(0.1)

def report(event):
    print(f"{event}: workers", *sorted(file.stem for file in Path().glob("*.pid")))

if sys.argv[1:] == ["supervise"]:
    supervise()

# The supervisor signals its whole process group, so it gets a session of its own.
supervisor = subprocess.Popen([sys.executable, __file__, "supervise"], start_new_session=True)
try:
    wait_for("0.pid", "1.pid")
    time.sleep(1)
    report("started with 2")

    supervisor.send_signal(signal.SIGHUP)
    wait_for("reconfigured")
    time.sleep(10)
    report("10 s after reconfigure(workers=4)")

    pid = int(Path("0.pid").read_text())
    Path("0.pid").unlink()
    os.kill(pid, signal.SIGKILL)
    wait_for("0.pid", "2.pid", "3.pid")
    report("after worker 0 was killed")
finally:
    supervisor.terminate()
    supervisor.wait()
PY
seen=$(timeout 180 venv/bin/python main.py)
want='started with 2: workers 0 1
10 s after reconfigure(workers=4): workers 0 1
after worker 0 was killed: workers 0 1 2 3'

printf 'expected: workers 0 1 2 3 after reconfigure\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
