// Package clientdefaults carries a deployment's settings in the context of its etcd client. Everything created with
// that client uses them as defaults, so a program cannot forget to pass one.
package clientdefaults

import (
	"context"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// Values holds the defaults. A zero field is unset.
type Values struct {
	Prefix       string
	OwnerID      string
	Address      string
	LeaseTTL     time.Duration
	DrainTimeout time.Duration
}

type key struct{}

// With returns a context for [clientv3.Config] that carries the values.
func With(ctx context.Context, values Values) context.Context {
	return context.WithValue(ctx, key{}, values)
}

// Of returns a client's defaults. The client may be nil.
func Of(client *clientv3.Client) Values {
	if client == nil || client.Ctx() == nil {
		return Values{}
	}
	values, _ := client.Ctx().Value(key{}).(Values)
	return values
}
