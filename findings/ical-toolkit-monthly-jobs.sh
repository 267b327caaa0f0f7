#!/usr/bin/env bash
# ical-toolkit 1.0.9 (npm, writes calendars) skips months of a monthly job.
#
# Needs:    Node 20.
# Expected: invoices are written on the first day of each month, at 8:00 in Tokyo. The calendar is given this time zone,
#           and the documentation says that the package takes care of the rest. So the job runs in every month.
# Seen:     it runs in 7 months of 12. The package describes the time zone in the calendar, but writes the job's time in
#           UTC. There it is still the last day of March. So the job repeats on each 31st, and five months have none. In
#           Berlin, a weekly job moves by an hour when the clocks change. The first run is always right.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . \
  ical-toolkit@1.0.9 ical-expander@3.2.0 >/dev/null
cat >main.js <<'JS'
const IcalExpander = require('ical-expander')
const icalToolkit = require('ical-toolkit')

function report (timeZone, freq, start, end) {
  const calendar = icalToolkit.createIcsFileBuilder()
  calendar.tzid = timeZone
  calendar.events.push({
    summary: 'Invoices',
    start: new Date(start),
    end: new Date(end),
    repeating: { freq, count: 4 }
  })

  const { occurrences } = new IcalExpander({ ics: calendar.toString() }).all()
  const format = new Intl.DateTimeFormat('en-GB', { timeZone, dateStyle: 'medium', timeStyle: 'short' })
  const runs = occurrences.map(({ startDate }) => format.format(startDate.toJSDate()))
  console.log([`${freq}, ${timeZone}:`, ...runs].join('\n  '))
}

report('Asia/Tokyo', 'MONTHLY', '2026-04-01T08:00:00+09:00', '2026-04-01T09:00:00+09:00')
report('Europe/Berlin', 'WEEKLY', '2026-10-12T08:00:00+02:00', '2026-10-12T09:00:00+02:00')
JS
seen=$(node main.js)
want='MONTHLY, Asia/Tokyo:
  1 Apr 2026, 08:00
  1 Jun 2026, 08:00
  1 Aug 2026, 08:00
  1 Sept 2026, 08:00
WEEKLY, Europe/Berlin:
  12 Oct 2026, 08:00
  19 Oct 2026, 08:00
  26 Oct 2026, 07:00
  2 Nov 2026, 07:00'

printf 'expected: each month and each week, at 08:00\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
