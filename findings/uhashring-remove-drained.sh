#!/usr/bin/env bash
# uhashring 2.5 (Python, consistent hashing) raises KeyError when a drained worker is removed.
#
# Needs:    Python 3.11 with venv.
# Expected: a worker is drained with a weight of 0, and can then be removed, as it can with hash_fn="ketama".
# Seen:     the default ring removes the worker and then raises KeyError. A loop that removes all departed workers stops
#           there, so the next one still owns tenants.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile uhashring==2.5

cat >main.py <<'PY'
from uhashring import HashRing

def owners(ring):
    return " ".join(sorted({ring.get_node(f"tenant-{i}") for i in range(1000)}))

for name, options in [("ketama", {"hash_fn": "ketama"}), ("default", {})]:
    ring = HashRing(["a", "b", "c"], **options)
    ring.add_node("b", {"weight": 0})
    drained = owners(ring)

    # The next list of workers has only a.
    result = "no error"
    try:
        for departed in ["b", "c"]:
            ring.remove_node(departed)
    except KeyError:
        result = "KeyError"
    print(f"{name}: drained, owners {drained}; {result}, owners {owners(ring)}")
PY
seen=$(timeout 180 venv/bin/python main.py)
want='ketama: drained, owners a c; no error, owners a
default: drained, owners a c; KeyError, owners a c'

printf 'expected: no error, and only a owns tenants\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
