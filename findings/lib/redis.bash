# shellcheck shell=bash
# start_redis installs Redis 7.0 from Debian 12 in the current folder, starts it as a job of the script, and exports
# REDIS_SOCKET. If a port is given, Redis also listens on it.
start_redis() {
  local package
  apt-get download redis-server redis-tools libjemalloc2 liblzf1 >log 2>&1 || { cat log >&2; exit 1; }
  for package in *.deb; do dpkg-deb -x "$package" .; done

  export REDIS_SOCKET=$PWD/redis.socket
  LD_LIBRARY_PATH=$PWD/usr/lib/$(uname -m)-linux-gnu \
    usr/bin/redis-server --bind 127.0.0.1 --port "${1:-0}" --unixsocket "$REDIS_SOCKET" --save '' >log 2>&1 &
  until [[ -S $REDIS_SOCKET ]]; do kill -0 $! || { cat log >&2; exit 1; }; sleep 0.1; done
}

# start_redis_nodes starts three independent servers, whose sockets are nodeN/redis.socket, and exports the process ID
# of the third as THIRD_PID.
start_redis_nodes() {
  local node
  for node in 1 2 3; do
    mkdir "node$node"
    cd "node$node" || exit
    start_redis 0
    cd ..
  done
  export THIRD_PID=$!
}
