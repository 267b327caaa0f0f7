#!/usr/bin/env bash
# Avro's C library 1.11.1 (Debian's libavro) cannot read old events after the schema got an optional field.
#
# Needs:    Debian 12, Node 20, gcc.
# Expected: the old payment, with the new field's default. That is how Avro lets a schema grow, and schema registries
#           call this change compatible. avsc 5.7.9 (npm) reads it that way.
# Seen:     an error instead of the payment. The library does not support defaults, in any of its functions that read
#           with another schema. So after their update, consumers cannot read the events that are still in the topic.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . avsc@5.7.9 >/dev/null
{
  apt-get download libavro-dev=1.11.1-1 libavro23=1.11.1-1 libjansson4 libsnappy1v5
} >log 2>&1 || { cat log >&2; exit 1; }
for package in *.deb; do dpkg-deb -x "$package" .; done

cat >new.json <<'JSON'
{
  "type": "record", "name": "Payment",
  "fields": [
    { "name": "cents", "type": "long" },
    { "name": "coupon", "type": ["null", "string"], "default": null }
  ]
}
JSON
cat >main.js <<'JS'
const avro = require('avsc')

const old = { type: 'record', name: 'Payment', fields: [{ name: 'cents', type: 'long' }] }
const file = avro.createFileEncoder('payments.avro', old)
file.end({ cents: 1999 })
file.on('finish', () => {
  avro.createFileDecoder('payments.avro', { readerSchema: require('./new.json') })
    .on('data', (payment) => console.log(`Node reads: ${JSON.stringify(payment)}`))
})
JS
cat >main.c <<'C'
#include <avro.h>
#include <stdio.h>

int main(void) {
  char json[1000] = "", *text;
  FILE *file = fopen("new.json", "r");
  size_t length = fread(json, 1, sizeof json, file);
  avro_schema_t schema;
  avro_file_reader_t events;
  avro_datum_t payment;
  if (avro_schema_from_json_length(json, length, &schema) || avro_file_reader("payments.avro", &events)) return 1;

  if (avro_file_reader_read(events, schema, &payment)) {
    printf("C fails: %s\n", avro_strerror());
  } else if (!avro_datum_to_json(payment, 1, &text)) {
    printf("C reads: %s\n", text);
  }
}
C
export LD_LIBRARY_PATH=$dir/usr/lib/x86_64-linux-gnu
gcc -Iusr/include -o main main.c -L"$LD_LIBRARY_PATH" -lavro -Wl,--allow-shlib-undefined
seen=$(node main.js; ./main)
want='Node reads: {"cents":1999,"coupon":null}
C fails: Reader field coupon doesn'\''t appear in writer'

printf 'expected: both read {"cents":1999,"coupon":null}\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
