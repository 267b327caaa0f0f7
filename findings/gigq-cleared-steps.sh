#!/usr/bin/env bash
# gigq 0.5.1 (Python, job queue on SQLite) runs the steps that depend on a canceled job, once the operator has cleared the
# completed jobs.
#
# Needs:    Python 3.11 with venv.
# Expected: `gigq clear`, which is described as clearing completed jobs, does not change what the remaining jobs do.
# Seen:     it also deletes canceled jobs, and a dependency that no longer exists counts as completed. So an order is
#           shipped although its payment was canceled. A step whose dependency did complete gets None as that result.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile gigq==0.5.1

cat >steps.py <<'PY'
def charge():
    return "receipt"

def ship(order, parent_results):
    print(f"  shipped the {order} order with {list(parent_results.values())}")
PY
cat >main.py <<'PY'
import subprocess
from gigq import Job, JobQueue, Worker, Workflow
from steps import charge, ship

def submit(queue, order):
    workflow = Workflow(order)
    payment = workflow.add_job(Job(name="charge", function=charge))
    workflow.add_job(Job(name="ship", function=ship, params={"order": order}), depends_on=[payment])
    workflow.submit_all(queue)
    return payment.id

def operate(database, *arguments):
    subprocess.run(["venv/bin/gigq", "--db", database, *arguments], check=True, stdout=subprocess.DEVNULL)

for database in ("kept", "cleared"):
    queue = JobQueue(database)
    worker = Worker(database)

    # The operator cancels one order's payment, and the worker charges for the other order.
    operate(database, "cancel", submit(queue, "canceled"))
    submit(queue, "paid")
    worker.process_one()

    if database == "cleared":
        operate(database, "clear")

    print(f"completed jobs are {database}:")
    while worker.process_one():
        pass
PY
seen=$(venv/bin/python main.py 2>log) || { cat log >&2; exit 1; }
want="completed jobs are kept:
  shipped the paid order with ['receipt']
completed jobs are cleared:
  shipped the canceled order with [None]
  shipped the paid order with [None]"

printf 'expected: only the paid order is shipped, with its receipt\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
