#!/usr/bin/env bash
# pidlockfile 1.1.1 (npm) treats a lock as stale if its holder runs as another user.
#
# Needs:    Node 20, root (to run jobs as two unprivileged users).
# Expected: jobs that share a lock exclude each other while the holder is alive, whichever users run them.
# Seen:     the library probes the holder with signal 0, and takes any error as proof that it has exited. For another
#           user's live process, the error is EPERM. So an operator's manual run replaces the lock of a service's run.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

((UID == 0)) || { echo 'expected root: this script runs jobs as two users' >&2; exit 1; }
npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . pidlockfile@1.1.1 >/dev/null

# Both users belong to the group that shares the locks.
umask 007
install -d -m 770 -g 60000 locks

cat >main.js <<'JS'
const { fork } = require('node:child_process')
const { once } = require('node:events')
const { lock } = require('pidlockfile')

// A job stays alive until its parent disconnects.
function job(uid) {
  process.chdir('locks')
  process.setgid(60000)
  process.setuid(uid)
  process.on('message', () => {})
  lock('backup', (err) => process.send(err ? err.message : 'granted'))
}

async function main() {
  const jobs = []
  for (const [name, uid] of [['service', 60001], ['service again', 60001], ['operator', 60002]]) {
    const child = fork(__filename, [uid])
    jobs.push(child)
    console.log(`${name}: ${(await once(child, 'message'))[0]}`)
  }

  console.log(`the first job is alive: ${jobs[0].kill(0)}`)
  for (const child of jobs) child.disconnect()
}

if (process.send) job(Number(process.argv[2]))
else main()
JS
seen=$(timeout 120 node main.js)
want='service: granted
service again: Lockfile already acquired
operator: granted
the first job is alive: true'

printf 'expected: the operator is refused\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
