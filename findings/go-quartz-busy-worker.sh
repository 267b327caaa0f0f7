#!/usr/bin/env bash
# go-quartz v0.15.2 (Go, job scheduler) drops jobs if its workers are busy when they are due.
#
# Needs:    Go 1.26.
# Expected: a job waits until a worker is free. The documentation of the worker limit says so.
# Seen:     only one job waits. When the scheduler comes to the others, they are more than 100 ms late, and it skips
#           them until their next run. A job that runs once has none. So if five reminders are due at the same time, one
#           worker sends two, and the others are gone, without an error.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOMODCACHE="$dir/mod" GOFLAGS='-mod=mod -modcacherw' GOWORK=off

cat >main.go <<'GO'
package main

import (
	"context"
	"fmt"
	"time"

	"github.com/reugn/go-quartz/job"
	"github.com/reugn/go-quartz/quartz"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func main() {
	scheduler := must(quartz.NewStdScheduler(quartz.WithWorkerLimit(1)))
	for customer := range 5 {
		remind := job.NewFunctionJob(func(context.Context) (int, error) {
			time.Sleep(300 * time.Millisecond)
			fmt.Println("a customer is reminded")
			return 0, nil
		})
		detail := quartz.NewJobDetail(remind, quartz.NewJobKey(fmt.Sprint("customer ", customer)))
		must(0, scheduler.ScheduleJob(detail, quartz.NewRunOnceTrigger(time.Second)))
	}
	scheduler.Start(context.Background())
	time.Sleep(4 * time.Second)
	fmt.Printf("%d jobs are left\n", len(must(scheduler.GetJobKeys())))
}
GO
{
  go mod init finding && go get github.com/reugn/go-quartz@v0.15.2
} 2>log || { cat log >&2; exit 1; }
seen=$(go run .)
want='a customer is reminded
a customer is reminded
0 jobs are left'

printf 'expected: five customers are reminded\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
