#!/usr/bin/env bash
# spoolctl 0.4.11 (Python, queue of shell commands on SQLite) runs a job concurrently with itself after its worker is
# killed, and reports it as done while the first attempt is still running.
#
# Needs:    Python 3.11 with venv, flock, ps.
# Expected: attempts never overlap. The README promises mutual exclusion, even if a worker gets SIGKILL during a job.
# Seen:     the command runs in a session of its own, and survives the worker. Recovery confirms only that the worker is
#           gone, and starts the command again after about 30 seconds. The first attempt is never stopped, not even by
#           the job's timeout.
set -euo pipefail
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile spoolctl==0.4.11
spoolctl=venv/bin/spoolctl

# The first attempt holds a file lock for two minutes, or until this script removes its folder. Another attempt reports
# whether the lock is held.
cat >backup.sh <<'SH'
exec 9>lock
if [[ -e started ]]; then
  if flock -n 9; then echo alone; else echo 'concurrently with the first'; fi >second
  exit
fi

flock 9
touch started
for _ in {1..120}; do [[ -e started ]] && sleep 1; done
SH
$spoolctl add --db queue.db --timeout 20 -- bash backup.sh >/dev/null

# The first worker is killed while the command runs.
$spoolctl work --db queue.db 2>log &
until [[ -e started ]]; do kill -0 $! || { cat log >&2; exit 1; }; sleep 0.1; done
kill -KILL $!
wait $! 2>/dev/null || true

# A second worker recovers the job, and exits when the queue is empty.
timeout 100 $spoolctl work --db queue.db --drain >log 2>&1 || { cat log >&2; exit 1; }
seen="the second attempt ran $(<second)
$($spoolctl status --db queue.db | grep -oE '(done|running) [0-9]+' | paste -sd ' ')
the first attempt $(flock -n lock echo 'has ended' || echo 'is still running')"
want='the second attempt ran concurrently with the first
done 1 running 0
the first attempt is still running'

printf 'expected: the second attempt runs alone\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
