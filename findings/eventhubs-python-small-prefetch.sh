#!/usr/bin/env bash
# azure-eventhub 5.15.1 (Python) reads about 20 events a second with prefetch=1, but only in its asyncio client.
#
# Needs:    Node 20, Python 3 with venv.
# Expected: a small prefetch costs round trips, so both clients read a local backlog of 100 events within moments.
# Seen:     the asyncio client sleeps for 50 ms after each read from the link, even if events are waiting, and a read
#           takes at most prefetch events. The synchronous client does not sleep. The hub is a local stand-in.
set -euo pipefail
dir=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$dir"' EXIT
cd "$dir"

npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefer-offline --prefix . rhea@3.0.5 >/dev/null
python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check --no-compile azure-eventhub==5.15.1 azure-core==1.41.0

# The hub accepts tokens, and sends 100 events to each reader as fast as its link credit allows.
cat >hub.cjs <<'JS'
const hub = require('rhea').create_container()

// The Python client needs the optional fields that rhea omits from the end of a frame.
const frames = require('rhea/lib/frames')
for (const [name, count] of Object.entries({ begin: 8, attach: 14, flow: 11, transfer: 11, disposition: 6, detach: 3, end: 1, close: 1 })) {
  const create = frames[name]
  frames[name] = (fields) => {
    const frame = create(name === 'begin' ? { ...fields, handle_max: 255 } : fields)
    while (frame.value.length < count) frame.value.push(require('rhea').types.wrap(null))
    return frame
  }
}

hub.sasl_server_mechanisms.enable_anonymous()
for (const event of ['disconnected', 'error']) hub.on(event, () => {})
hub.on('connection_open', ({ connection }) => connection.socket.setNoDelay(true))
hub.on('receiver_open', ({ receiver }) => {
  receiver.set_source({ address: receiver.source.address })
  receiver.set_target({ address: receiver.target.address })
})
hub.on('message', ({ connection, receiver, message }) => {
  connection.find_sender((sender) => sender.source.address === receiver.target.address).send({
    correlation_id: message.message_id,
    body: { name: 'orders', created_at: new Date(), partition_ids: ['0'] },
    application_properties: { 'status-code': 200, 'status-description': '' }
  })
})
hub.on('sender_open', ({ sender }) => {
  sender.set_source({ address: sender.source.address })
  sender.set_target({ address: sender.target.address })
  if (!sender.source.address.includes('Partitions')) return

  // rhea queues these, and transfers one for each credit.
  sender.once('sendable', () => {
    for (let i = 0; i < 100; i++) sender.send({ body: hub.message.data_section(Buffer.from('order')) })
  })
})
const server = hub.listen({ host: '127.0.0.1', port: 0, max_frame_size: 65536, channel_max: 100, properties: {} })
server.on('listening', () => require('fs').writeFileSync('port', String(server.address().port)))
JS
node hub.cjs &
until [[ -s port ]]; do kill -0 $!; sleep 0.1; done

cat >main.py <<'PY'
import asyncio, sys, threading, time
from azure import eventhub
from azure.eventhub import aio

address = f'Endpoint=sb://127.0.0.1:{sys.argv[1]};SharedAccessKeyName=n;SharedAccessKey=k;UseDevelopmentEmulator=true'

def read_sync(prefetch, times):
    client = eventhub.EventHubConsumerClient.from_connection_string(address, 'billing', eventhub_name='orders')
    client.receive(lambda *_: times.append(time.monotonic()), partition_id='0', prefetch=prefetch)

def read_asyncio(prefetch, times):
    async def on_event(*_):
        times.append(time.monotonic())

    async def read():
        client = aio.EventHubConsumerClient.from_connection_string(address, 'billing', eventhub_name='orders')
        await client.receive(on_event, partition_id='0', prefetch=prefetch)

    asyncio.run(read())

for name, read, prefetch in ('sync', read_sync, 1), ('asyncio', read_asyncio, 300), ('asyncio', read_asyncio, 1):
    times = []
    threading.Thread(target=read, args=(prefetch, times), daemon=True).start()
    while len(times) < 100:
        time.sleep(0.1)

    took = times[99] - times[0]
    print(f'measured: {took:.2f} s', file=sys.stderr)
    print(f'{name}, prefetch={prefetch}:', 'under 2 s' if took < 2 else 'over 4 s' if took > 4 else '2 to 4 s')
PY
seen=$(timeout 60 venv/bin/python main.py "$(<port)")
want='sync, prefetch=1: under 2 s
asyncio, prefetch=300: under 2 s
asyncio, prefetch=1: over 4 s'

printf 'expected: all under 2 s\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
