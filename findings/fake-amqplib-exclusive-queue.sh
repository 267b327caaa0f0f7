#!/usr/bin/env bash
# @onify/fake-amqplib 3.7.0 (npm) allows no takeover if an exclusive queue is used as a lock.
#
# Needs:    Debian 12, Node 20.
# Expected: as with RabbitMQ 3.10, a standby cannot declare the queue while the leader is connected. The queue is
#           deleted when the leader's connection closes, and a standby can then take over.
# Seen:     the fake accepts the second declaration while the leader is connected. After the leader has left, the queue
#           still belongs to its closed connection, and no standby can consume from it.
set -euo pipefail
source "$(dirname "$0")/lib/rabbitmq.bash"
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . \
  @onify/fake-amqplib@3.7.0 smqp@14.0.0 amqplib@2.4.4 >/dev/null
start_rabbitmq

cat >main.mjs <<'JS'
import { setTimeout as sleep } from "node:timers/promises";
import * as fake from "@onify/fake-amqplib";
import real from "amqplib";

for (const [name, amqp] of [["RabbitMQ", real], ["fake", fake]]) {
  async function campaign(who) {
    const connection = await amqp.connect(process.env.AMQP_URL);
    const channel = await connection.createChannel();
    channel.on("error", () => {});

    const steps = [];
    try {
      await channel.assertQueue("leader", { exclusive: true });
      steps.push("declares");
      await channel.consume("leader", () => {});
      steps.push("consumes");
    } catch (error) {
      steps.push(`gets error ${error.code}`);
      await connection.close();
    }
    console.log(`${name}: ${who} ${steps.join(", ")}`);
    return connection;
  }

  // Another service stays connected, because the fake discards its broker with the last connection.
  const other = await amqp.connect(process.env.AMQP_URL);
  const alice = await campaign("Alice");
  await campaign("while Alice leads, Bob");

  await alice.close();
  await sleep(1000);
  const bob = await campaign("after Alice has left, Bob");
  await bob.close();
  await other.close();
}
JS
seen=$(node main.mjs)
want="RabbitMQ: Alice declares, consumes
RabbitMQ: while Alice leads, Bob gets error 405
RabbitMQ: after Alice has left, Bob declares, consumes
fake: Alice declares, consumes
fake: while Alice leads, Bob declares, gets error 403
fake: after Alice has left, Bob declares, gets error 403"

printf 'expected: Bob takes over once Alice has left\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
