#!/bin/sh
# Prints each line of a growing file, $EVENTS/<partition>, and continues where the previous worker stopped.
#
#     EVENTS=/var/events tenure run --dev --group orders/billing --partition-ids a,b,c -- docs/workers/worker.sh
set -eu

draining=
trap 'draining=yes' TERM

# checkpoint NUMBER reports the number of printed lines and waits for the response.
checkpoint() {
	printf '{"sequence_number":%d}\n' "$1" >&3
	# SIGTERM can interrupt the first read.
	read -r outcome line reason <&4 || read -r outcome line reason <&4 || exit 1
	[ "$outcome" = durable ] || { echo "the checkpoint is $outcome: $reason" >&2; exit 1; }
}

file=$EVENTS/$TENURE_WORKER_PARTITION
handled=${TENURE_WORKER_SEQUENCE_NUMBER:-0}
while [ -z "$draining" ]; do
	if [ "$(wc -l <"$file")" -le "$handled" ]; then
		sleep 0.2 & wait $! || true # in the background, so that a signal interrupts the wait
		continue
	fi
	handled=$((handled + 1))
	sed -n "${handled}p" "$file"
	checkpoint "$handled"
done
exec 3>&- # required before reading the responses until EOF
