#!/usr/bin/env bash
# @onify/fake-amqplib 3.7.0 (npm) hides the loss of a job when a worker acknowledges an old delivery on a new channel.
#
# Needs:    Debian 12, Node 20.
# Expected: a test of this mistake has the same result as with RabbitMQ 3.10. There, delivery tags start at 1 on each
#           channel, so the old tag silently acknowledges another job, which is lost if the worker fails again.
# Seen:     the fake numbers deliveries across all channels. It rejects the old tag with error 406, and requeues the
#           job.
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
  const connection = await amqp.connect(process.env.AMQP_URL);
  const bob = await connection.createConfirmChannel();
  await bob.assertQueue("jobs");
  for (const job of ["invoice", "refund"]) bob.sendToQueue("jobs", Buffer.from(job));
  await bob.waitForConfirms();

  // Alice's channel closes while she works on the invoice. Bob takes it over and finishes it.
  let alice = await connection.createChannel();
  const invoice = await alice.get("jobs");
  await alice.close();
  await sleep(1000);
  bob.ack(await bob.get("jobs"));

  // Alice opens a new channel and receives the refund. Her first handler then acknowledges the invoice on it.
  let error;
  alice = await connection.createChannel();
  alice.on("error", (cause) => (error = cause));
  const refund = await alice.get("jobs");

  // The fake also reports the channel's error through a promise that it does not return.
  if (amqp === fake) process.once("unhandledRejection", (cause) => { if (cause !== error) throw cause; });
  alice.ack(invoice);
  await sleep(1000);

  // Her second channel closes too, before she has finished the refund.
  if (!error) await alice.close();
  await sleep(1000);
  const left = await bob.get("jobs");
  const tags = [invoice, refund].map((job) => `${job.content} has tag ${job.fields.deliveryTag}`).join(", ");
  console.log(`${name}: ${tags}, error: ${error?.code ?? "none"}, requeued: ${left.content ?? "nothing"}`);
  await connection.close();
}
JS
seen=$(node main.mjs)
want="RabbitMQ: invoice has tag 1, refund has tag 1, error: none, requeued: nothing
fake: invoice has tag 1, refund has tag 3, error: 406, requeued: refund"

printf 'expected: both brokers behave alike\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
