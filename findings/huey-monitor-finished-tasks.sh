#!/usr/bin/env bash
# django-huey-monitor 0.10.1 (Python) reports a running retry as finished, and a dropped task as unfinished.
#
# Needs:    Python 3 with venv.
# Expected: a task's "finished" flag is set when it is neither waiting nor running, so the flag can find stuck tasks.
# Seen:     the first error sets the flag, and a retry does not clear it. A task that Huey drops because its lock is
#           held never gets the flag. A query for unfinished tasks thus misses live work, and lists work that is gone.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile django-huey-monitor==0.10.1 huey==3.6.0 \
  django==5.2.20 bx-django-utils==96 bx-py-utils==121

cat >main.py <<'PY'
import django, logging
from django.conf import settings
from django.core.management import call_command
from huey import SqliteHuey

logging.disable(logging.ERROR)
huey = SqliteHuey(filename="queue.db")
settings.configure(
    HUEY=huey,
    INSTALLED_APPS=["huey.contrib.djhuey", "bx_django_utils", "huey_monitor"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "monitor.db"}},
)
django.setup()
call_command("migrate", verbosity=0)

import huey_monitor.tasks
from huey_monitor.models import TaskModel

def report(moment, name):
    record = TaskModel.objects.get(name=name)
    print(f"{moment}: state {record.state.signal_name}, finished {record.finished}")

def work():
    while task := huey.dequeue():
        huey.execute(task)

@huey.task(retries=1, context=True)
def export(task):
    if task.retries:
        report("during the first attempt", "export")
        raise ConnectionError("the warehouse is unreachable")
    report("during the retry", "export")

@huey.task()
@huey.lock_task("backup")
def backup():
    pass

# An export fails once, and is retried.
export()
work()

# A backup is due while its lock is held.
with huey.lock_task("backup"):
    backup()
    work()
report(f"with {huey.pending_count() + huey.scheduled_count()} tasks left", "backup")
PY
seen=$(venv/bin/python main.py)
want='during the first attempt: state executing, finished False
during the retry: state executing, finished True
with 0 tasks left: state locked, finished False'

printf 'expected: the export is unfinished during both attempts, and the dropped backup is finished\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
