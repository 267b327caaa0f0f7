#!/usr/bin/env bash
# cron-to-quartz 1.4.9 (npm) moves a job for Monday, Wednesday and Friday to Monday and Thursday.
#
# Needs:    Go 1.26, Node 20.
# Expected: a cron schedule that is converted for Quartz runs on the same days. Cron numbers the days of the week from
#           0, and Quartz from 1. So "1-5/2" becomes "2-6/2": from Monday to Friday, in steps of 2 days.
# Seen:     cron-to-quartz adds 1 to each digit, and so to the step as well. It returns "2-6/3", which is valid, so no
#           error follows. The days that result are computed with robfig/cron v3.0.1 and go-quartz v0.15.2 (Go).
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOMODCACHE="$dir/mod" GOFLAGS='-mod=mod -modcacherw' GOWORK=off

npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . cron-to-quartz@1.4.9 >/dev/null
cat >main.js <<'JS'
const { getQuartz } = require('cron-to-quartz')

const [quartz] = getQuartz(process.argv[2])
console.log(quartz.join(' '))
JS
cat >main.go <<'GO'
package main

import (
	"fmt"
	"os"
	"time"

	"github.com/reugn/go-quartz/quartz"
	"github.com/robfig/cron/v3"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func show(schedule string, next func(time.Time) time.Time) {
	fmt.Printf("%s:", schedule)
	sunday := time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC)
	for run := next(sunday); run.Before(sunday.AddDate(0, 0, 7)); run = next(run) {
		fmt.Printf(" %s", run.Weekday())
	}
	fmt.Println()
}

func main() {
	original := must(cron.ParseStandard(os.Args[1]))
	show("cron "+os.Args[1], original.Next)
	converted := must(quartz.NewCronTriggerWithLoc(os.Args[2], time.UTC))
	show("Quartz "+os.Args[2], func(after time.Time) time.Time {
		return time.Unix(0, must(converted.NextFireTime(after.UnixNano()))).UTC()
	})
}
GO
{
  go mod init finding && go get github.com/reugn/go-quartz@v0.15.2 github.com/robfig/cron/v3@v3.0.1
} 2>log || { cat log >&2; exit 1; }
schedule='0 9 * * 1-5/2'
seen=$(go run . "$schedule" "$(node main.js "$schedule")")
want='cron 0 9 * * 1-5/2: Monday Wednesday Friday
Quartz 0 0 9 ? * 2-6/3 *: Monday Thursday'

printf 'expected: the same days\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
