// A simulated Event Hubs endpoint. See README.md.

import { parseArgs } from 'node:util';

import { Broker } from './broker.js';
import { control } from './control.js';
import { Endpoint } from './links.js';

const USAGE = `usage: node server.js [options]
  --hub NAME          the name of the event hub (orders)
  --partitions N      the number of partitions (4)
  --host ADDRESS      the address to listen on (127.0.0.1)
  --port N            the port to listen on, 0 for a free one (5672)
  --events N          how many events exist at the start, in all partitions together (0)
  --append-rate R     how many events to append per second, to all partitions together (0)
  --append-every MS   the time between two rounds of those events, in milliseconds (20)
  --groups A,B        the consumer groups besides $Default (default: any group exists)
  --body-size B       the minimum size of a generated event's body in bytes (0)
  --serve             print the connection string, and do not read commands from stdin
  --help              print this text`;

const { values } = arguments_();
if (values.help) {
  console.log(USAGE);
  process.exit(0);
}
const number = (name) => {
  const n = Number(values[name]);
  if (!Number.isInteger(n) || n < 0) fail(`--${name} must be a whole number`);
  return n;
};

const broker = new Broker({
  hub: values.hub,
  partitions: number('partitions') || fail('--partitions must be at least 1'),
  bodySize: number('body-size'),
  groups: values.groups.split(',').filter(Boolean),
});
broker.preload(number('events'));
const endpoint = new Endpoint(broker);
const port = await endpoint.listen(number('port'), { host: values.host }).catch((error) => {
  console.error(
    error.code === 'EADDRINUSE'
      ? `port ${values.port} is in use; choose another with --port`
      : `cannot listen on port ${values.port} of ${values.host}: ${error.message}`,
  );
  process.exit(1);
});
appendAt(number('append-rate'), number('append-every'));

if (values.serve) {
  const host = values.host === '127.0.0.1' ? 'localhost' : values.host;
  console.log(
    `Event hub ${broker.hub} with ${broker.partitions.length} partitions is running. Stop it with Ctrl-C.\n\n` +
      `export EVENTHUB_CONNECTION_STRING='Endpoint=sb://${host}:${port};SharedAccessKeyName=n;SharedAccessKey=k;` +
      `EntityPath=${broker.hub};UseDevelopmentEmulator=true'`,
  );
} else {
  process.stdout.write(`${JSON.stringify({ port })}\n`);
  control(broker, endpoint);
}

/** Appends events at a rate. It uses the elapsed time, so that late timers do not reduce the rate. */
function appendAt(rate, interval) {
  if (rate === 0) return;
  const start = process.hrtime.bigint();
  let appended = 0;
  setInterval(() => {
    const due = Math.floor((Number(process.hrtime.bigint() - start) / 1e9) * rate) - appended;
    broker.generate(due);
    appended += due;
  }, interval);
}

function arguments_() {
  const text = (value) => ({ type: 'string', default: value });
  try {
    return parseArgs({
      options: {
        hub: text('orders'),
        partitions: text('4'),
        host: text('127.0.0.1'),
        port: text('5672'),
        events: text('0'),
        'append-rate': text('0'),
        'append-every': text('20'),
        'body-size': text('0'),
        groups: text(''),
        serve: { type: 'boolean', default: false },
        help: { type: 'boolean', short: 'h', default: false },
      },
    });
  } catch (error) {
    return fail(error.message);
  }
}

function fail(message) {
  console.error(`${message}\n${USAGE}`);
  process.exit(2);
}
