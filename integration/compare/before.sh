#!/usr/bin/env bash
# Runs the same measurements alternately with this build and a baseline commit, and prints the medians of ROUNDS rounds
# side by side (3 by default, more for short measurements). It fails if any result exceeds the baseline's divided by
# 0.9, or exceeds one of the limits at the end of this file. Run it on an otherwise idle machine.
#
#   integration/compare/before.sh COMMIT
#
# To add a measurement, write a test in paths_test.go that prints "FIGURES" followed by numbers for which lower is
# better. Then add the names of the figures and of the test here. Each build runs this commit's tests with its own
# packages, and with its own binary as TENURE_COMMAND. Only driver_test.go is the baseline's, so it can hold calls
# whose API has changed. If the tests still do not compile in the baseline, it runs its own, and the output says so.
#
# ONLY is a regular expression that selects measurements by title. Defaults to all.
set -euo pipefail
commit=${1:?"missing baseline commit: pass BEFORE=COMMIT"} rounds=${ROUNDS:-3} slower=()
cd "$(dirname "$0")"
folder=$(mktemp -d)
trap 'git worktree remove --force "$folder/before"; rm -rf "$folder"' EXIT
git worktree add --quiet --detach "$folder/before" "$commit"
find "$folder/before/integration/compare" -name '*_test.go' ! -name driver_test.go -delete
find . -name '*_test.go' ! -name driver_test.go -exec cp {} "$folder/before/integration/compare/" \;
cp go.mod go.sum "$folder/before/integration/compare/"
build() { # name, repository directory
	(cd "$2" && go build -o "$folder/$1.tenure" ./cmd/tenure)
	(cd "$2/integration/compare" && go test -c -o "$folder/$1.test" .)
}
build now ../..
note=
if ! build before "$folder/before" >/dev/null 2>&1; then
	note="The API has changed, so each build ran its own version of the measurements."
	git -C "$folder/before" clean --quiet --force
	git -C "$folder/before" checkout --quiet .
	build before "$folder/before"
fi
ln "$folder/now.test" "$folder/bare clients.test"

cat <<END

## Compared with an earlier build

"Before" is commit $(git rev-parse --short "$commit"), and "now" is $(git rev-parse --short HEAD). The builds ran alternately, and
the numbers are medians. Lower is better, and a ratio above 1 favors this build. $note
END

run() { # build, test, title; adds a line to the results
	[[ $("$folder/$1.test" -test.list "^$2\$") ]] || { echo "build \"$1\" has no $2: choose a later baseline" >&2; exit 2; }
	{ TENURE_COMMAND="$folder/$1.tenure" timeout 300 "$folder/$1.test" -test.run "^$2\$" 2>&1 || true; } |
		sed -n 's/^.*FIGURES //p' >>"$folder/$1.$3"
}
median() { awk -v c="$column" '{ print $c }' "$folder/$1" | sort -g | awk 'NF { v[++n] = $1 } END { print v[int((n + 1) / 2)] }'; }
isWorse() { # before, now; ignores 1 in the last digit, because CPU time has a resolution of 0.01 s
	awk -v b="$1" -v a="$2" 'BEGIN { split(a, part, "."); exit !(b > 0 && b < 0.9 * a && a - b > 1.5 / 10 ^ length(part[2])) }'
}
compare() { # title, build; prints a table that compares this build with that one
	printf '\n| %s | %s | now | ratio |\n|---|--:|--:|--:|\n' "$1" "$2"
	for ((column = 1; column <= ${#names[@]}; column++)); do
		name=${names[column - 1]} before=$(median "$2.$1") now=$(median "now.$1")
		[ -n "$before$now" ] || continue # Only some sizes have this figure.
		ratio=$(awk -v b="${before:-0}" -v a="${now:-0}" 'BEGIN { if (b > 0 && a > 0) printf "%.2f", b / a }')
		printf '| %s | %s | %s | %s |\n' "$name" "${before:-no result within 5 minutes}" "${now:-no result within 5 minutes}" "$ratio"
		if [ "$2" = before ] && { [ -z "$now" ] || isWorse "${before:-$now}" "$now"; }; then
			slower+=("$1: $name")
		fi
	done
}
isWanted() { [[ $1 =~ ${ONLY:-.} ]]; }
measure() { # title, test
	isWanted "$1" || return 0
	for ((i = 0; i < rounds; i++)); do
		run before "$2" "$1"
		run now "$2" "$1"
	done
	compare "$1" before
}

names=("median etcd request, ms" "partitions lost" "time per event, µs")
measure "load: 300 partitions, 10 ms per call" TestLoad_LongCalls
measure "load: 1,000 partitions, 0.1 ms per call" TestLoad_ShortCalls
names=("partitions lost" "time per event, µs")
measure "load: calls that wait, in a busy process" TestLoad_WaitingCalls
names=("CPU time, ms" "time, ms" "CPU time relative to a small job")
measure "load: a part at the end of a job of 100,000" TestLoad_EndOfJob
names=("heap, KiB")
measure "load: an idle partition after 200 events" TestLoad_IdlePartition
names=("CPU time, µs")
rounds=${ROUNDS:-5} measure "load: an event of Each with an empty handler" TestLoad_EmptyHandler

names=("time, µs")
rounds=${ROUNDS:-5} measure "an event from a hub, in batches" TestConsumer_HubBatches
rounds=${ROUNDS:-5} measure "a 10 ms event, 64 keys at a time" TestConsumer_ConcurrentKeys
rounds=${ROUNDS:-5} measure "an event, exactly once in Postgres" TestExactlyOnce_Batches
rounds=${ROUNDS:-5} measure "an event, exactly once, 16 calls at a time" TestExactlyOnce_ConcurrentEvents
rounds=${ROUNDS:-5} measure "an event, exactly once, 16 batches at a time" TestExactlyOnce_ConcurrentBatches
names=("time, ms")
rounds=${ROUNDS:-1} measure "an event, with one poison event in 100" TestConsumer_PoisonEvents # Dominated by timers.
names=("etcd's CPU time, %" "Raft entries per second")
measure "500 plain handlers with a position every 5 s" TestGroup_PlainHandlerPositions
names=("partition spread, pods started together" "partition spread, pods started one by one")
measure "4 pods with 3 streams of 2 partitions" TestGroup_SpreadAcrossStreams
names=("moves")
rounds=${ROUNDS:-1} measure "a rollout of 8 pods with 32 partitions" TestGroup_RolloutMoves
names=("time, s" "time relative to fork and exec")
rounds=${ROUNDS:-5} measure "starting 1,000 workers with tenure run" TestRun_WorkerStartup

names=("extra CPU time compared with a bare transaction, µs" "time relative to a bare transaction")
rounds=${ROUNDS:-9} measure "a checkpoint, one caller" TestStore_CheckpointsOfOneCaller
names=("CPU time, µs" "time, µs")
rounds=${ROUNDS:-9} measure "a checkpoint, 64 callers on one partition" TestStore_CheckpointsOfOnePartition
rounds=${ROUNDS:-9} measure "a checkpoint, 1,024 callers" TestStore_CheckpointsOfManyCallers
names=("CPU time, ms" "time, ms")
rounds=${ROUNDS:-9} measure "a list of 1,024 ownerships" TestStore_ListOwnership

names=("etcd's CPU time, %" "members' CPU time, %" "requests per member per second")
title="400 members at rest"
rounds=${ROUNDS:-5} # Their CPU times vary by 10%.
if isWanted "$title"; then
	for ((i = 0; i < rounds; i++)); do
		TENURE_AT_REST='{"Members":400,"For":"20s"}' run before TestGroup_IdleCost "$title"
		TENURE_AT_REST='{"Bare":400,"For":"20s"}' run "bare clients" TestGroup_IdleCost "$title"
		TENURE_AT_REST='{"Members":400,"For":"20s"}' run now TestGroup_IdleCost "$title"
	done
	compare "$title" before
	compare "$title" "bare clients"
fi

rounds=${ROUNDS:-3}
names=("cold start, s" "members' CPU time, s" "etcd's CPU time, s" "sent by etcd, MB" "heap per member, MiB" "until balanced after more join, s")
TENURE_SIZE='{"Partitions":128,"Members":8,"TTL":10}' measure "128 partitions, 8 members" TestGroup_ConfiguredSize
TENURE_SIZE='{"Partitions":10000,"Members":200,"TTL":10}' measure "10,000 partitions, 200 members" TestGroup_ConfiguredSize
TENURE_SIZE='{"Partitions":10000,"Members":100,"More":100,"TTL":10}' measure "10,000 partitions, 100 members, and 100 more" TestGroup_ConfiguredSize
TENURE_SIZE='{"Partitions":100000,"Members":1000,"TTL":60}' measure "100,000 partitions, 1,000 members" TestGroup_ConfiguredSize

cat <<END

### Limits

These do not depend on the speed of the machine, or on the earlier build.

| | at most | now |
|---|--:|--:|
END
limit() { # title, column, limit, name of the figure
	isWanted "$1" || return 0
	now=$(column=$2 median "now.$1")
	printf '| %s: %s | %s | %s |\n' "$1" "$4" "$3" "$now"
	awk -v now="$now" -v limit="$3" 'BEGIN { exit !(now != "" && now <= limit) }' || slower+=("$1: $4 is above $3")
}
limit "load: 300 partitions, 10 ms per call" 2 0 "partitions lost"
limit "load: 1,000 partitions, 0.1 ms per call" 2 0 "partitions lost"
limit "load: calls that wait, in a busy process" 1 0 "partitions lost"
limit "load: a part at the end of a job of 100,000" 3 2 "CPU time relative to a small job"
limit "load: an idle partition after 200 events" 1 20 "heap, KiB"
limit "4 pods with 3 streams of 2 partitions" 1 1 "partition spread, pods started together"
limit "4 pods with 3 streams of 2 partitions" 2 1 "partition spread, pods started one by one"
limit "a rollout of 8 pods with 32 partitions" 1 56 "moves"

if [ ${#slower[@]} -gt 0 ]; then
	printf '\nRegressions:\n\n'
	printf -- '- %s\n' "${slower[@]}"
	exit 1
fi
