#!/usr/bin/env bash
# Three Avro libraries for Go cannot read each other's events if the schema has a timestamp: goavro v2.15.0,
# hamba/avro v2.31.0 and twmb/avro v1.11.0.
#
# Needs:    Go 1.26.
# Expected: an event in Avro's single-object encoding starts with a fingerprint of its schema. The specification defines
#           it, so what one library writes, each can read with the same schema.
# Seen:     each library computes another fingerprint, and refuses the events of the other two. They agree if the field
#           is a plain long. The fingerprint should ignore that it is a timestamp, but only twmb's does. So if two teams
#           use different libraries, their consumers reject each other's events.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOMODCACHE="$dir/mod" GOFLAGS='-mod=mod -modcacherw' GOWORK=off

cat >main.go <<'GO'
package main

import (
	"fmt"
	"time"

	hamba "github.com/hamba/avro/v2"
	"github.com/hamba/avro/v2/soe"
	"github.com/linkedin/goavro/v2"
	twmb "github.com/twmb/avro"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func try(paidAt string, value any) {
	schema := `{"type": "record", "name": "Order", "fields": [{"name": "paidAt", "type": ` + paidAt + `}]}`
	event := map[string]any{"paidAt": value}
	goavroCodec := must(goavro.NewCodec(schema))
	hambaCodec := must(soe.NewCodec(must(hamba.Parse(schema))))
	twmbSchema := must(twmb.Parse(schema))

	fmt.Println(paidAt)
	for _, written := range []struct {
		by    string
		bytes []byte
	}{
		{"goavro", must(goavroCodec.SingleFromNative(nil, event))},
		{"hamba", must(hambaCodec.Encode(event))},
		{"twmb", must(twmbSchema.AppendSingleObject(nil, event))},
	} {
		var out any
		_, _, goavroErr := goavroCodec.NativeFromSingle(written.bytes)
		hambaErr := hambaCodec.Decode(written.bytes, &out)
		_, twmbErr := twmbSchema.DecodeSingleObject(written.bytes, &out)
		fmt.Printf("  %-6s writes %x, accepted by goavro %t, hamba %t, twmb %t\n",
			written.by, written.bytes[2:10], goavroErr == nil, hambaErr == nil, twmbErr == nil)
	}
}

func main() {
	now := time.Now()
	try(`"long"`, now.UnixMilli())
	try(`{"type": "long", "logicalType": "timestamp-millis"}`, now)
}
GO
{
  go mod init finding &&
    go get github.com/linkedin/goavro/v2@v2.15.0 github.com/hamba/avro/v2/soe@v2.31.0 github.com/twmb/avro@v1.11.0
} 2>log || { cat log >&2; exit 1; }
seen=$(go run .)
want='"long"
  goavro writes aeec5abf05015a9e, accepted by goavro true, hamba true, twmb true
  hamba  writes aeec5abf05015a9e, accepted by goavro true, hamba true, twmb true
  twmb   writes aeec5abf05015a9e, accepted by goavro true, hamba true, twmb true
{"type": "long", "logicalType": "timestamp-millis"}
  goavro writes a69550158765e08c, accepted by goavro true, hamba false, twmb false
  hamba  writes 88180937fd57b5ef, accepted by goavro false, hamba true, twmb false
  twmb   writes aeec5abf05015a9e, accepted by goavro false, hamba false, twmb true'

printf 'expected: every library accepts every event\nseen:\n%s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
