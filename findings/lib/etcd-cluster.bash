# shellcheck shell=bash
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
