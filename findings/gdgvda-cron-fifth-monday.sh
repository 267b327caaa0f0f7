#!/usr/bin/env bash
# gdgvda/cron v0.7.0 (Go, job scheduler) runs a job for the fifth Monday of a month on Saturdays and Fridays.
#
# Needs:    Go 1.26.
# Expected: MON#5 is the fifth Monday, just as SUN#2 is the second Sunday in the documentation. Only some months have
#           five Mondays, for example June and August of 2026. In the other months, the job does not run.
# Seen:     it runs in every month. Where a month has four Mondays, the package counts on into the next month, but keeps
#           the old month's name. So 4 May becomes 4 April, a Saturday. The first four Mondays are always right.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOMODCACHE="$dir/mod" GOFLAGS='-mod=mod -modcacherw' GOWORK=off

cat >main.go <<'GO'
package main

import (
	"fmt"
	"time"

	"github.com/gdgvda/cron"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func main() {
	parser := must(cron.NewDefaultParser(cron.Minute | cron.Hour | cron.Dom | cron.Month | cron.Dow))
	for _, expression := range []string{"0 9 * * MON#4", "0 9 * * MON#5"} {
		schedule := must(parser.Parse(expression))
		fmt.Println(expression)
		run := time.Date(2026, time.April, 1, 0, 0, 0, 0, time.UTC)
		for range 5 {
			run = schedule.Next(run)
			fmt.Println(run.Format("  Monday, 2 January"))
		}
	}
}
GO
{
  go mod init finding && go get github.com/gdgvda/cron@v0.7.0
} 2>log || { cat log >&2; exit 1; }
seen=$(go run .)
want='0 9 * * MON#4
  Monday, 27 April
  Monday, 25 May
  Monday, 22 June
  Monday, 27 July
  Monday, 24 August
0 9 * * MON#5
  Saturday, 4 April
  Friday, 1 May
  Monday, 29 June
  Friday, 3 July
  Monday, 31 August'

printf 'expected: only Mondays\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
