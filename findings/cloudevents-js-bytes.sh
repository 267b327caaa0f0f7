#!/usr/bin/env bash
# cloudevents 10.0.0 (npm) delivers binary data with four bytes for each byte that was sent.
#
# Needs:    Node 20.
# Expected: a handler that writes event.data to a file or sends it on gets the bytes of the sender, as it does if the
#           event arrives in binary mode.
# Seen:     in structured mode, where the data is in the JSON as data_base64, event.data is a Uint32Array. Each byte is a
#           number in it, so the file has three zeros after each byte. Reading single elements shows no difference.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . cloudevents@10.0.0 >/dev/null

cat >main.mjs <<'JS'
import { readFileSync, writeFileSync } from 'node:fs'
import { CloudEvent, HTTP } from 'cloudevents'

const sent = new CloudEvent({
  id: '1', source: '/scanner', type: 'label.scanned', datacontenttype: 'image/png', data: new Uint8Array([137, 80, 78, 71])
})
for (const mode of ['binary', 'structured']) {
  const received = HTTP.toEvent(HTTP[mode](sent))
  writeFileSync('label', received.data)
  console.log(`${mode}: ${received.data.constructor.name}, the file has ${readFileSync('label').toString('hex')}`)
}
JS
seen=$(node main.mjs)
want='binary: Uint8Array, the file has 89504e47
structured: Uint32Array, the file has 89000000500000004e00000047000000'

printf 'expected: the file has the bytes that were sent\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
