#!/usr/bin/env node
// Prints each line of a growing file, $EVENTS/<partition>, and continues where the previous worker stopped.
//
//     EVENTS=/var/events tenure run --dev --group orders/billing --partition-ids a,b,c -- docs/workers/worker.mjs

import fs from "node:fs";
import net from "node:net";
import path from "node:path";
import readline from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";

let draining = false;
process.on("SIGTERM", () => { draining = true; });

const pipe = new net.Socket({ fd: 4, readable: true, writable: false });
const responses = readline.createInterface({ input: pipe })[Symbol.asyncIterator]();

// Reports the position in the file and waits for the response.
async function checkpoint(offset) {
  fs.writeSync(3, JSON.stringify({ offset: String(offset) }) + "\n");
  const { value = "not answered" } = await responses.next();
  if (!value.startsWith("durable ")) throw new Error(`the checkpoint is ${value}`);
}

// Returns the complete lines after an offset, as bytes including their newlines.
function* lines(file, offset) {
  const chunk = Buffer.alloc(64 * 1024);
  const bytes = chunk.subarray(0, fs.readSync(file, chunk, 0, chunk.length, offset));
  for (let start = 0, end; (end = bytes.indexOf("\n", start) + 1) > 0; start = end) yield bytes.subarray(start, end);
}

const events = fs.openSync(path.join(process.env.EVENTS, process.env.TENURE_WORKER_PARTITION));
let offset = Number(process.env.TENURE_WORKER_OFFSET ?? 0);
while (!draining) {
  const before = offset;
  for (const event of lines(events, offset)) {
    // If the pipe is full, Node buffers the line, and the checkpoint would overtake it.
    await new Promise((written) => process.stdout.write(event, written));
    offset += event.length;
    await checkpoint(offset);
    if (draining) break;
  }
  if (offset === before) await sleep(100);
}
fs.closeSync(3); // required before reading the responses until EOF
pipe.destroy();
