package defaults

import (
	"context"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// Deployment holds the settings that an etcd client carries in its context. Everything created with that client uses
// them as defaults, so a program cannot forget to pass one. A zero field is unset.
//
// If each constructor read the environment instead, a variable would also affect tests, and the clients of other etcd
// clusters. With a type that wraps the client, each constructor would need a second variant for programs that bring
// their own.
type Deployment struct {
	Prefix       string
	OwnerID      string
	Address      string
	LeaseTTL     time.Duration
	DrainTimeout time.Duration
	Logger       *zap.Logger
}

type key struct{}

// ForClient returns a context for [clientv3.Config] that carries the values.
func ForClient(ctx context.Context, values Deployment) context.Context {
	return context.WithValue(ctx, key{}, values)
}

// OfClient returns a client's defaults. The client may be nil.
func OfClient(client *clientv3.Client) Deployment {
	if client == nil || client.Ctx() == nil {
		return Deployment{}
	}

	values, _ := client.Ctx().Value(key{}).(Deployment)
	return values
}
