#!/usr/bin/env bash
# etcd 3.4.23 (Debian) renews a lease for less than the TTL that it reports, if only a former leader checkpoints leases.
#
# Needs:    Debian 12, Python 3. It takes six minutes, because etcd checkpoints a lease after five.
# Expected: a renewal restores the lease's full TTL, as its response says. A leader without lease checkpoints, such as a
#           replacement that lacks the flag, at worst lets a lease live longer.
# Seen:     that leader has applied its predecessor's checkpoint, and never clears it. Every renewal reports the full TTL
#           but grants only the time that remained at the checkpoint, so the lock expires while its holder trusts it.
#           Only leases of more than five minutes are checkpointed.
set -euo pipefail

# start_cluster installs etcd 3.4.23 from Debian 12 in the current folder, and starts three members as jobs of the
# script. Each argument holds one member's extra flags.
start_cluster() {
  local package member flags peers=()
  apt-get download 'etcd-server=3.4.23-*' 'etcd-client=3.4.23-*' >log 2>&1 || { cat log >&2; exit 1; }
  for package in *.deb; do dpkg-deb -x "$package" .; done

  # Member N serves clients on urls[N], and peers on urls[N + 3].
  mapfile -t -O 1 urls < <(python3 -c 'import socket
for free in [socket.create_server(("127.0.0.1", 0)) for _ in range(6)]:
    print("http://%s:%d" % free.getsockname())')
  for member in 1 2 3; do peers+=("m$member=${urls[member + 3]}"); done

  for member in 1 2 3; do
    read -ra flags <<<"${!member}"
    usr/bin/etcd --logger zap --name "m$member" --initial-cluster "$(IFS=,; echo "${peers[*]}")" "${flags[@]}" \
      --listen-client-urls "${urls[member]}" --advertise-client-urls "${urls[member]}" \
      --listen-peer-urls "${urls[member + 3]}" --initial-advertise-peer-urls "${urls[member + 3]}" >"log$member" 2>&1 &
  done
  for member in 1 2 3; do
    until ctl "$member" endpoint health >/dev/null 2>&1; do
      (($(jobs -rp | wc -l) == 3)) || { cat log? >&2; exit 1; }
      sleep 0.1
    done
  done
}

# ctl N ARGUMENTS runs etcdctl against member N.
ctl() { usr/bin/etcdctl --endpoints "${urls[$1]}" "${@:2}"; }

# make_leader N transfers the leadership to member N, and waits until that member has committed an entry.
make_leader() {
  local id
  id=$(ctl "$1" member list | grep ", m$1," | cut -d, -f1)
  usr/bin/etcdctl --endpoints "${urls[1]},${urls[2]},${urls[3]}" move-leader "$id" >/dev/null
  ctl "$1" del unused >/dev/null
}

dir=$(mktemp -d)
trap 'kill -KILL $(jobs -p) 2>/dev/null || true; wait 2>/dev/null; rm -rf "$dir"' EXIT
cd "$dir"

start_cluster --experimental-enable-lease-checkpoint --experimental-enable-lease-checkpoint ''
make_leader 1

remaining() { ctl "$1" lease timetolive "$2" | grep -oP 'remaining\(\K-?[0-9]+'; }
renew() { ctl "$1" lease keep-alive --once "$2" | grep -oP 'TTL\(\K[0-9]+'; }
acquire() {
  local lease
  lease=$(ctl 1 lease grant 330 | cut -d' ' -f2)
  ctl 1 put "$1" worker-1 --lease "$lease" >/dev/null
  echo "$lease"
}
raft_index() { ctl 1 endpoint status -w fields | grep -oP '"RaftIndex" : \K[0-9]+'; }

# Two locks are acquired. The checkpoints of their leases are the only writes that follow.
control=$(acquire control)
lease=$(acquire lock)
index=$(raft_index)
until (($(raft_index) > index && $(remaining 1 "$lease") < 28)); do sleep 2; done

{
  # One lock is renewed under a successor that has the flag, and the other under a successor that lacks it.
  make_leader 2
  echo "leader with the flag: a renewal reports $(renew 2 "$control") s," \
    "and over 300 s remain: $(($(remaining 2 "$control") > 300))"
  make_leader 3
  for renewal in 1 2; do
    echo "leader without it: renewal $renewal reports $(renew 3 "$lease") s," \
      "and over 30 s remain: $(($(remaining 3 "$lease") > 30))"
  done

  renewed=$SECONDS
  while [[ $(ctl 3 get lock) ]] && ((SECONDS - renewed < 60)); do sleep 1; done
  echo "a minute after the renewal, its lock is: $([[ $(ctl 3 get lock) ]] && echo held || echo gone)"
} | sed 's/: 1$/: yes/; s/: 0$/: no/' >seen
seen=$(<seen)
want='leader with the flag: a renewal reports 330 s, and over 300 s remain: yes
leader without it: renewal 1 reports 330 s, and over 30 s remain: no
leader without it: renewal 2 reports 330 s, and over 30 s remain: no
a minute after the renewal, its lock is: gone'

printf 'expected: after each renewal, the lock is held for the 330 s that it reports\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: the result was\n%s\n' "$want" >&2
  exit 1
fi
