#!/usr/bin/env bash
# miniredis v2.41.0 (Go, fake of Redis) counts a delivery each time a worker extends its claim on a stream entry.
#
# Needs:    Debian 12, Go 1.26.
# Expected: as in Redis, XCLAIM and XAUTOCLAIM with JUSTID reset the idle time and leave the delivery count unchanged,
#           so a worker can use them as a heartbeat.
# Seen:     miniredis increments the count. A job that was delivered once and had five heartbeats shows six deliveries,
#           so a monitor that allows five would dead-letter it.
set -euo pipefail
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"
export GOMODCACHE="$dir/mod" GOFLAGS='-mod=mod -modcacherw' GOWORK=off

apt-get download redis-server redis-tools libjemalloc2 liblzf1 >log 2>&1 || { cat log >&2; exit 1; }
for package in *.deb; do dpkg-deb -x "$package" .; done
LD_LIBRARY_PATH=$(printf '%s:' "$dir"/usr/lib/*-linux-gnu) usr/bin/redis-server --port 0 --unixsocket redis.socket --save '' >log &
until [[ -S redis.socket ]]; do kill -0 $! || { cat log >&2; exit 1; }; sleep 0.1; done

cat >main.go <<'GO'
package main

import (
	"fmt"

	"github.com/alicebob/miniredis/v2"
	"github.com/gomodule/redigo/redis"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func run(name string, conn redis.Conn) {
	defer conn.Close()

	for _, command := range []string{"XCLAIM", "XAUTOCLAIM"} {
		stream := "jobs-" + command
		must(conn.Do("XGROUP", "CREATE", stream, "workers", "0", "MKSTREAM"))
		id := must(conn.Do("XADD", stream, "*", "name", "invoice"))

		// A worker reads the job, and sends five heartbeats while it runs.
		must(conn.Do("XREADGROUP", "GROUP", "workers", "a", "STREAMS", stream, ">"))
		for range 5 {
			must(conn.Do(command, stream, "workers", "a", 0, id, "JUSTID"))
		}

		pending := must(redis.Values(conn.Do("XPENDING", stream, "workers", "-", "+", 1)))
		fmt.Printf("%s, %s: deliveries: %d\n", name, command, pending[0].([]any)[3])
	}
}

func main() {
	run("Redis", must(redis.Dial("unix", "redis.socket")))

	fake := must(miniredis.Run())
	defer fake.Close()
	run("miniredis", must(redis.Dial("tcp", fake.Addr())))
}
GO
{
  go mod init finding && go get github.com/alicebob/miniredis/v2@v2.41.0 github.com/gomodule/redigo@v1.9.2
} 2>log || { cat log >&2; exit 1; }
seen=$(go run . 2>log) || { cat log >&2; exit 1; }
want='Redis, XCLAIM: deliveries: 1
Redis, XAUTOCLAIM: deliveries: 1
miniredis, XCLAIM: deliveries: 6
miniredis, XAUTOCLAIM: deliveries: 6'

printf 'expected: one delivery\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
