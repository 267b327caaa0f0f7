#!/usr/bin/env bash
# rrule-go v1.8.2 (Go), rrule-rust 3.1.1 (npm, written in Rust) and rrule 2.8.1 (npm) never run a job that is due on
# each Tuesday and on the last Friday of the month.
#
# Needs:    Go 1.26, Node 20.
# Expected: the job runs 64 times in 2026. The three follow iCalendar's recurrence rules, where a list of days means
#           each of them.
# Seen:     it never runs, and there is no error. All three go back to the same Python code. It keeps days with a number
#           apart from days without one, and runs the job only if a day is in both lists. rrule-temporal does it right.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOMODCACHE="$dir/mod" GOFLAGS='-mod=mod -modcacherw' GOWORK=off

npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . \
  rrule@2.8.1 rrule-rust@3.1.1 rrule-temporal@2.2.8 >/dev/null
cat >main.mjs <<'JS'
import rrule from 'rrule'
import { RRuleSet } from 'rrule-rust'
import { RRuleTemporal } from 'rrule-temporal'

const job = process.argv[2]
console.log(`rrule: ${rrule.rrulestr(job).all().length}`)
console.log(`rrule-rust: ${RRuleSet.fromString(job).all().length}`)
console.log(`rrule-temporal: ${new RRuleTemporal({ rruleString: job }).all().length}`)
JS
cat >main.go <<'GO'
package main

import (
	"fmt"
	"os"

	"github.com/teambition/rrule-go"
)

func main() {
	job, err := rrule.StrToRRuleSet(os.Args[1])
	if err != nil {
		panic(err)
	}
	fmt.Printf("rrule-go: %d\n", len(job.All()))
}
GO
{
  go mod init finding && go get github.com/teambition/rrule-go@v1.8.2 && go build -o main .
} 2>log || { cat log >&2; exit 1; }
job='DTSTART:20260101T090000Z
RRULE:FREQ=MONTHLY;BYDAY=TU,-1FR;UNTIL=20261231T235959Z'
seen=$(./main "$job" && node main.mjs "$job")
want='rrule-go: 0
rrule: 0
rrule-rust: 0
rrule-temporal: 64'

printf 'expected: 64 runs in each case\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
