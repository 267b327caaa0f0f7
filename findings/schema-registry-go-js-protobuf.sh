#!/usr/bin/env bash
# @kafkajs/confluent-schema-registry 4.1.0 (npm) loses a field of Protobuf events that franz-go's sr v1.9.0 (Go) wrote.
#
# Needs:    Go 1.26, Node 20.
# Expected: Node reads a refund as Go has written it. Both use the format of Confluent's serializers, and Node is told
#           which message of the schema it reads.
# Seen:     the number of items is gone, without an error, and Go cannot read Node's refunds. In this format, the
#           message's place in the schema comes before the event. Node does not write it, and when it reads, it only
#           skips zeros. So it reads a schema's first message correctly. For the second one, it takes the place for an
#           unknown field, and skips the event's first bytes with it.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOMODCACHE="$dir/mod" GOFLAGS='-mod=mod -modcacherw' GOWORK=off

npm install --loglevel=error --ignore-scripts --no-audit --no-fund --prefix . \
  @kafkajs/confluent-schema-registry@4.1.0 protobufjs@7.6.6 >/dev/null
cat >shop.proto <<'PROTO'
syntax = "proto3";
message Order { string id = 1; }
message Refund { int32 items = 1; int32 cents = 2; string order = 3; }
PROTO
cat >main.go <<'GO'
package main

import (
	"context"
	"encoding/hex"
	"fmt"
	"os"

	"github.com/bufbuild/protocompile"
	"github.com/twmb/franz-go/pkg/sr"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/dynamicpb"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func main() {
	compiler := protocompile.Compiler{Resolver: &protocompile.SourceResolver{}}
	refund := must(compiler.Compile(context.Background(), "shop.proto"))[0].Messages().ByName("Refund")
	serde := sr.NewSerde()
	serde.Register(1, &dynamicpb.Message{}, sr.Index(refund.Index()),
		sr.EncodeFn(func(event any) ([]byte, error) {
			inOrder := proto.MarshalOptions{Deterministic: true} // Like generated code, by the fields' numbers.
			return inOrder.Marshal(event.(proto.Message))
		}),
		sr.DecodeFn(func(data []byte, event any) error { return proto.Unmarshal(data, event.(proto.Message)) }))

	event := dynamicpb.NewMessage(refund)
	if len(os.Args) > 1 {
		fmt.Println("Go reads:", serde.Decode(must(hex.DecodeString(os.Args[1])), event))
		return
	}
	must(0, protojson.Unmarshal([]byte(`{"items": 2, "cents": 1999, "order": "A-17"}`), event))
	fmt.Printf("%x\n", must(serde.Encode(event)))
}
GO
cat >main.js <<'JS'
const { readFileSync } = require('node:fs')
const { createServer } = require('node:http')
const { SchemaRegistry, SchemaType } = require('@kafkajs/confluent-schema-registry')

// The server stands in for the registry. It has one schema.
const server = createServer((_, response) => {
  response.setHeader('Content-Type', 'application/json')
  response.end(JSON.stringify({ schemaType: 'PROTOBUF', schema: readFileSync('shop.proto', 'utf8') }))
})
server.listen(0, '127.0.0.1', async () => {
  const host = `http://127.0.0.1:${server.address().port}`
  const registry = new SchemaRegistry({ host }, { [SchemaType.PROTOBUF]: { messageName: 'Refund' } })
  if (process.argv[2]) {
    console.log(`Node reads: ${JSON.stringify(await registry.decode(Buffer.from(process.argv[2], 'hex')))}`)
  } else {
    console.log((await registry.encode(1, { items: 2, cents: 1999, order: 'A-17' })).toString('hex'))
  }
  server.close()
})
JS
{
  go mod init finding && go get github.com/twmb/franz-go/pkg/sr@v1.9.0 github.com/bufbuild/protocompile@v0.14.1 \
    google.golang.org/protobuf@v1.36.12 && go build -o main .
} 2>log || { cat log >&2; exit 1; }
seen=$(node main.js "$(./main)"; ./main "$(node main.js)")
want='Node reads: {"cents":1999,"order":"A-17"}
Go reads: registration is missing for encode/decode'

printf 'expected: both read {"items":2,"cents":1999,"order":"A-17"}\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
