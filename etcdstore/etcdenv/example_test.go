package etcdenv_test

import (
	"context"
	"fmt"
	"log"

	"github.com/tenure-go/tenure/etcdstore/etcdenv"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/lease"
)

// A lock is held under the name from the environment, although the program passes no options to it.
func ExampleConnect() {
	ctx := context.Background()
	env := map[string]string{
		"TENURE_ENDPOINTS": etcdtest.Shared()[0], "TENURE_PREFIX": "/shop", "TENURE_OWNER_ID": "billing-0",
	}
	etcd, err := etcdenv.Connect(ctx, &etcdenv.Options{ // in a program: nil, for the environment of the process
		LookupEnv: func(name string) (string, bool) { return env[name], true },
	})
	if err != nil {
		log.Fatal(err)
	}
	defer func() { _ = etcd.Close() }()

	key := etcdenv.SettingsOf(etcd).Prefix + "/printer"
	err = lease.WithLock(ctx, etcd, key, func(ctx context.Context, _ *lease.Lock) error {
		holder, err := lease.Holder(ctx, etcd, key)
		fmt.Println(holder, "holds", key)
		return err
	}, nil)
	if err != nil {
		log.Print(err)
	}
	// Output: billing-0 holds /shop/printer
}
