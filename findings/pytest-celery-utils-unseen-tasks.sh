#!/usr/bin/env bash
# pytest-celery-utils 0.1.2 (Python, test helper) reports an empty queue while tasks of priority 3 to 9 wait in it.
#
# Needs:    Debian 12, Python 3.11 with venv.
# Expected: the helper counts every task that waits in the app's queues, so a test that expects none fails if one is sent.
# Seen:     Celery spreads a queue over four Redis lists by priority, and the helper reads only the first. For a task
#           in any other, a check that nothing was enqueued cannot fail. Celery's own count includes the task.
set -euo pipefail
source "$(dirname "$0")/lib/redis.bash"
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile pytest-celery-utils==0.1.2 \
  celery==5.6.2 kombu==5.6.2 redis==6.4.0
port=$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
start_redis "$port"

cat >main.py <<'PY'
import sys
from celery import Celery
from pytest_celery_utils import CeleryTestUtils

app = Celery("shop", broker=f"redis://127.0.0.1:{sys.argv[1]}/0")
helper = CeleryTestUtils(app)

@app.task
def send_invoice(order):
    pass

with app.connection() as connection:
    for priority in 0, 2, 3, 6, 9:
        send_invoice.apply_async([1], priority=priority)

        waiting = connection.default_channel.queue_declare("celery", passive=True).message_count
        print(f"priority {priority}: Celery counts {waiting}, the helper {helper.count_jobs_of_type(send_invoice)}")
        app.control.purge()
PY
seen=$(timeout 120 venv/bin/python main.py "$port" 2>log.main) || { cat log.main >&2; exit 1; }
want='priority 0: Celery counts 1, the helper 1
priority 2: Celery counts 1, the helper 1
priority 3: Celery counts 1, the helper 0
priority 6: Celery counts 1, the helper 0
priority 9: Celery counts 1, the helper 0'

printf 'expected: the helper counts one task at each priority\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
