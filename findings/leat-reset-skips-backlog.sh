#!/usr/bin/env bash
# leat 0.1.1 (Python) skips the backlog of a consumer that is reset to the earliest offset.
#
# Needs:    Python 3.11.
# Expected: after `leat reset --to earliest`, the next run reads every row, whichever store holds the checkpoint. As in
#           Kafka, start="latest" applies only to a consumer that has no checkpoint.
# Seen:     the command reports success, but the JSON store records "earliest" as null, which also means "no checkpoint".
#           The next run starts at the end, with a lag of 0. It replays nothing, and skips the rows that were waiting.
#           With checkpoints in the sink table, the reset works.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile \
  leat==0.1.1 deltalake==1.7.0 polars==2.2.0 pyarrow==27.0.0 protobuf==7.37.1

cat >main.py <<'PY'
import os
import runpy
from pathlib import Path

import leat.cli
import polars as pl

Path("app.py").write_text('''
import os
import leat

store = os.environ["STORE"]
session = leat.connect(os.path.abspath(f"{store}-tables"), format="delta", checkpoint=store)
handled = []

@session.model(source="shop.orders", sink="shop.invoices", start="latest")
def invoices(rows):
    handled.extend(rows["order"])
    return rows
''')

for store in ["sink", "json"]:
    os.environ["STORE"] = store

    # The consumer handles two orders, and two more arrive.
    app = runpy.run_path("app.py")
    app["session"].write("shop.orders", pl.DataFrame({"order": [1, 2]}))
    app["invoices"].run(once=True)
    app["session"].write("shop.orders", pl.DataFrame({"order": [3, 4]}))
    print(f"{store}: lag {app['invoices'].lag()}")

    # The operator resets the consumer, and starts it again.
    leat.cli.main(["reset", "app.py", "--model", "invoices", "--to", "earliest"])
    app = runpy.run_path("app.py")
    lag = app["invoices"].lag()
    app["invoices"].run(once=True)
    print(f"{store}: lag {lag}, the next run handles {sorted(app['handled'])}")
PY
seen=$(venv/bin/python main.py)
want='sink: lag 2
[leat] reset invoices: position 1 -> earliest
sink: lag 4, the next run handles [1, 2, 3, 4]
json: lag 2
[leat] reset invoices: position 1 -> earliest
json: lag 0, the next run handles []'

printf 'expected: both stores replay orders 1 to 4\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
