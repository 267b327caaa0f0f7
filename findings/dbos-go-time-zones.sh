#!/usr/bin/env bash
# dbos-transact-golang v1.9.0 (Go, durable workflows on PostgreSQL) runs a scheduled job twice if its workers are in
# different time zones.
#
# Needs:    Debian 12, Go 1.26.
# Expected: the job runs once each day, however many workers there are. The documentation promises exactly one worker
#           each time, and the schedule has a time zone of its own.
# Seen:     the job runs twice. Each worker stores a run under the time when it is due, in the worker's own time zone.
#           So one does not find the other's run, and a server in Berlin and a container in UTC both send the report.
set -euo pipefail
source "$(dirname "$0")/lib/postgres.bash"
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"
export GOMODCACHE="$dir/mod" GOFLAGS='-mod=mod -modcacherw' GOWORK=off

cat >main.go <<'GO'
package main

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"time"

	"github.com/dbos-inc/dbos-transact-golang/dbos"
)

func report(dbos.Context, dbos.ScheduledWorkflowInput) (any, error) {
	fmt.Println("report")
	return nil, nil
}

func must(err error) {
	if err != nil {
		panic(err)
	}
}

// main starts a worker. Its arguments are the server's folder, the schema, the worker's name and the schedule.
func main() {
	worker, err := dbos.NewContext(context.Background(), dbos.Config{
		AppName:                  "reports",
		DatabaseURL:              "user=postgres dbname=postgres host=" + os.Args[1],
		DatabaseSchema:           os.Args[2],
		ExecutorID:               os.Args[3],
		SchedulerPollingInterval: time.Second,
		Logger:                   slog.New(slog.DiscardHandler),
	})
	must(err)
	dbos.RegisterWorkflow(worker, report)
	must(dbos.Launch(worker))
	must(dbos.ApplySchedules(worker, []dbos.ScheduleSpec{
		{ScheduleName: "daily-report", Schedule: os.Args[4], CronTimezone: "Europe/Berlin", Workflow: report},
	}))
	select {}
}
GO
{
  go mod init finding && go get github.com/dbos-inc/dbos-transact-golang@v1.9.0 && go build -o worker .
} 2>log || { cat log >&2; exit 1; }

start_postgres

schedule=$(TZ=Europe/Berlin date -d '30 seconds' '+%-S %-M %-H * * *') # Each day, next in 30 seconds.
for zone in UTC Europe/Berlin; do
  TZ=UTC ./worker "$dir/data" "$zone" worker-1 "$schedule" >>"${zone#*/}" &
  sleep 5
  TZ=$zone ./worker "$dir/data" "$zone" worker-2 "$schedule" >>"${zone#*/}" &
done
sleep 45 # A worker waits for up to 10 seconds, so that not all start a job at once.
seen="workers in UTC and UTC: $(grep -c report UTC)
workers in UTC and Berlin: $(grep -c report Berlin)"
want='workers in UTC and UTC: 1
workers in UTC and Berlin: 2'

printf 'expected: the report is sent once\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
