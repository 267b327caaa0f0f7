#!/usr/bin/env bash
# mochi-mqtt v2.7.9 (Go, an MQTT broker) sends the messages that a device has missed in random order.
#
# Needs:    Go 1.26.
# Expected: a device that connects again gets the messages that have waited for it in the order in which they were sent.
#           MQTT demands that for each topic.
# Seen:     they arrive in another order each time. The broker sorts them by the second in which they were sent, and
#           those from one second come as a Go map has them. So a valve that was told to open and then to close can stay
#           open.
set -euo pipefail
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
export GOMODCACHE="$dir/mod" GOFLAGS='-mod=mod -modcacherw' GOWORK=off

cat >main.go <<'GO'
package main

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"time"

	"github.com/eclipse/paho.golang/paho"
	mqtt "github.com/mochi-mqtt/server/v2"
	"github.com/mochi-mqtt/server/v2/hooks/auth"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func main() {
	ctx := context.Background()
	broker := mqtt.New(&mqtt.Options{InlineClient: true, Logger: slog.New(slog.DiscardHandler)})
	must(0, broker.AddHook(new(auth.AllowHook), nil))
	must(0, broker.Serve())

	commands := make(chan int, 50)
	connect := func() *paho.Client {
		device, server := net.Pipe()
		go broker.EstablishConnection("pipe", server)
		client := paho.NewClient(paho.ClientConfig{
			Conn: device,
			OnPublishReceived: []func(paho.PublishReceived) (bool, error){func(p paho.PublishReceived) (bool, error) {
				commands <- int(p.Packet.Payload[0])
				return true, nil
			}},
		})
		hour := uint32(3600)
		must(client.Connect(ctx, &paho.Connect{
			ClientID: "valve", KeepAlive: 60, Properties: &paho.ConnectProperties{SessionExpiryInterval: &hour},
		}))
		return client
	}

	device := connect()
	must(device.Subscribe(ctx, &paho.Subscribe{Subscriptions: []paho.SubscribeOptions{{Topic: "valve", QoS: 1}}}))
	must(0, device.Disconnect(&paho.Disconnect{}))
	<-device.Done()
	for i := range cap(commands) {
		must(0, broker.Publish("valve", []byte{byte(i)}, false, 1))
	}
	connect()
	var got []int
	for range cap(commands) {
		select {
		case command := <-commands:
			got = append(got, command)
		case <-time.After(10 * time.Second):
		}
	}
	inOrder := slices.IsSorted(got)
	slices.Sort(got)
	fmt.Printf("commands: %d, in order: %t\n", len(slices.Compact(got)), inOrder)
}
GO
{
  go mod init finding &&
    go get github.com/mochi-mqtt/server/v2@v2.7.9 github.com/eclipse/paho.golang@v0.24.0 &&
    go build -o main .
} 2>log || { cat log >&2; exit 1; }
seen=$(./main)
want='commands: 50, in order: false'

printf 'expected: commands: 50, in order: true\nseen:     %s\n' "$seen"
if [[ $seen != "$want" ]]; then
  printf 'changed: this finding was\n%s\n' "$want" >&2
  exit 1
fi
