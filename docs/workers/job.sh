#!/bin/sh
# Prints each line of a file, $EVENTS/<partition>, as one part of a job. A shutdown stops it between two lines.
#
#     EVENTS=/var/export tenure run --dev --on-exit finish --interruptible --group export/2026-05 \
#         --partition-ids a,b,c -- docs/workers/job.sh
set -eu

draining=
trap 'draining=yes' TERM

file=$EVENTS/$TENURE_WORKER_PARTITION
lines=$(wc -l <"$file")
handled=${TENURE_WORKER_SEQUENCE_NUMBER:-0}
while [ "$handled" -lt "$lines" ]; do
	[ -z "$draining" ] || exit 0 # The next worker continues.
	handled=$((handled + 1))
	sed -n "${handled}p" "$file"
	printf '{"sequence_number":%d}\n' "$handled" >&3
done
echo '{"done":true}' >&3

# The responses end only after descriptor 3 is closed. Without this line, the loop would wait forever.
exec 3>&-
while read -r outcome line reason; do
	[ -z "$reason" ] || echo "line $line is $outcome: $reason" >&2
done <&4
