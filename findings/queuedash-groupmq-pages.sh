#!/usr/bin/env bash
# @queuedash/api 3.20.0 (npm) lists two pages of a groupmq 1.1.0 queue, and its removal of a group misses most jobs.
#
# Needs:    Debian 12, Node.js with npm.
# Expected: following nextCursor lists all waiting jobs, and bulkRemoveByGroup removes all jobs of the group.
# Seen:     getJobsByStatus in groupmq reads twice the page size, at most 500 jobs, and only then applies the offset.
#           The third page is thus empty. The bulk action asks for 1,000 jobs, treats the 500 as the whole queue, and
#           reports that it has removed all jobs of the group.
set -euo pipefail
source "$(dirname "$0")/lib/redis.bash"
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

npm install --silent --ignore-scripts --prefix . @queuedash/api@3.20.0 groupmq@1.1.0 ioredis@5.11.1
start_redis

cat >main.mjs <<'JS'
import { appRouter } from "@queuedash/api";
import { Queue } from "groupmq";
import Redis from "ioredis";

const queue = new Queue({ redis: new Redis(process.env.REDIS_SOCKET), namespace: "mail" });
const dashboard = appRouter.createCaller({ queues: [{ queue, displayName: "Mail", type: "groupmq" }] });
const queueName = queue.name;

// Ten customers have 80 waiting jobs each.
for (let n = 0; n < 800; n++) await queue.add({ groupId: `customer${n % 10}`, data: { n } });

// The operator scrolls to the end of the list.
let rows = 0;
let page = { nextCursor: 0 };
do {
  page = await dashboard.job.list({ queueName, status: "waiting", cursor: page.nextCursor, limit: 30 });
  rows += page.jobs.length;
} while (page.nextCursor);
console.log(`listed ${rows} of ${page.totalCount}`);

// The operator removes all jobs of one customer.
const result = await dashboard.job.bulkRemoveByGroup({ queueName, groupId: "customer3" });
console.log(`removed ${result.succeeded} of ${result.total}, ${await queue.getGroupJobCount("customer3")} left`);
await queue.close();
JS
seen=$(timeout 120 node main.mjs)
want='listed 60 of 800
removed 50 of 50, 30 left'

printf 'expected: 800 jobs are listed, and 80 are removed\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
