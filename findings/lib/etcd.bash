# shellcheck shell=bash
# start_etcd installs etcd 3.4 from Debian 12 in the current folder, starts it as a job of the script, and exports
# ENDPOINT (host:port).
start_etcd() {
  local any=http://127.0.0.1:0
  apt-get download etcd-server >log 2>&1 || { cat log >&2; exit 1; }
  dpkg-deb -x etcd-server_*.deb .

  usr/bin/etcd --listen-client-urls $any --advertise-client-urls $any --listen-peer-urls $any >log 2>&1 &
  until ENDPOINT=$(grep -oP 'client requests on \K[0-9.:]+' log); do
    kill -0 $! || { cat log >&2; exit 1; }
    sleep 0.1
  done
  export ENDPOINT
}
