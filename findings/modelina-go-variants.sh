#!/usr/bin/env bash
# @asyncapi/modelina 5.10.1 (npm, generates types from AsyncAPI documents) writes Go types that lose fields which two
# variants of an event share.
#
# Needs:    Go 1.26, Node 20.
# Expected: a Go service reads each field of a valid event. A payment is by card or by transfer, and both have an order
#           and an amount.
# Seen:     order and amount are empty, without an error. The Go type embeds both variants, and Go's JSON package skips
#           fields that two embedded types share. So the service books 0 for no order, and what it sends on lacks both.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"

npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . @asyncapi/modelina@5.10.1 >/dev/null
cat >generate.js <<'JS'
const { GoGenerator, GO_COMMON_PRESET } = require('@asyncapi/modelina')

const variant = ($id, field) => ({
  $id,
  type: 'object',
  required: ['order', 'amount', field],
  properties: { order: { type: 'string' }, amount: { type: 'number' }, [field]: { type: 'string' } },
  additionalProperties: false
})
const payload = { $id: 'Payment', oneOf: [variant('ByCard', 'card'), variant('ByTransfer', 'iban')] }
const document = {
  asyncapi: '3.0.0',
  info: { title: 'Payments', version: '1.0.0' },
  channels: { payments: { address: 'payments', messages: { payment: { payload } } } },
  operations: { receive: { action: 'receive', channel: { $ref: '#/channels/payments' } } }
}
const generator = new GoGenerator({ presets: [{ preset: GO_COMMON_PRESET, options: { addJsonTag: true } }] })
generator.generate(document).then((types) => {
  console.log('package main')
  for (const type of types) console.log(type.result)
})
JS
cat >main.go <<'GO'
package main

import (
	"encoding/json"
	"fmt"
)

func main() {
	event := `{"order":"A-17","amount":250,"iban":"XX00 1234"}`
	var payment Payment
	err := json.Unmarshal([]byte(event), &payment)
	fmt.Println("error:", err)
	fmt.Printf("order: %q, amount: %v, iban: %q\n", payment.ByTransfer.Order, payment.ByTransfer.Amount, payment.Iban)
	again, _ := json.Marshal(payment)
	fmt.Printf("sent on: %s\n", again)
}
GO
node generate.js >types.go
seen=$(go run main.go types.go)
want='error: <nil>
order: "", amount: 0, iban: "XX00 1234"
sent on: {"card":"","iban":"XX00 1234"}'

printf 'expected: order "A-17", amount 250\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
