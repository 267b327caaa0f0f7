#!/usr/bin/env bash
# natural-cron.js 1.1.0 (npm, makes cron expressions of English phrases) runs a job "every 2 hours" 720 times a day.
#
# Needs:    Node 20.
# Expected: users say in English when they want a report. "Every 2 hours" makes 12 reports a day, and "every day at 9 am
#           and 5 pm" makes 2. "Every 15 minutes" and the documentation's own "every day at 2:55pm" are right.
# Seen:     "every 2 hours" sends a report in each minute of every second hour, because the package leaves the minute
#           open. "Every hour" sends one in each minute. And 9 am and 5 pm become all hours from 9 to 17. All these cron
#           expressions are valid, so there is no error.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . \
  @darkeyedevelopers/natural-cron.js@1.1.0 cron-parser@5.10.7 >/dev/null
cat >main.js <<'JS'
const getCronString = require('@darkeyedevelopers/natural-cron.js')
const { CronExpressionParser } = require('cron-parser')

const startDate = new Date('2026-06-01T00:00:00Z')
const endDate = new Date('2026-06-02T00:00:00Z')

for (const phrase of [
  'every day at 2:55pm',
  'every 15 minutes',
  'every 2 hours',
  'every hour',
  'every day at 9 am and 5 pm'
]) {
  const cron = getCronString(phrase, 'MIN HOR DOM MON WEK')
  const runs = CronExpressionParser.parse(cron, { currentDate: startDate - 1, tz: 'UTC' })
  let count = 0
  while (runs.next().toDate() < endDate) count++
  console.log(`${phrase}: ${cron}, ${count} a day`)
}
JS
seen=$(node main.js)
want='every day at 2:55pm: 55 14 * * ?, 1 a day
every 15 minutes: 0/15 * * * ?, 96 a day
every 2 hours: * 0/2 * * ?, 720 a day
every hour: * * * * ?, 1440 a day
every day at 9 am and 5 pm: 0 9-17 * * ?, 9 a day'

printf 'expected: 1, 96, 12, 24 and 2 a day\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
