package balancer_test

import (
	"context"
	"fmt"
	"log"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// A request reaches the handler of its partition over a custom protocol. For HTTP, see examples/chat.
func ExampleDirectory_Do() {
	client, err := clientv3.New(clientv3.Config{Endpoints: etcdtest.Shared()}) // in a program: your etcd
	if err != nil {
		log.Panic(err)
	}
	defer func() { _ = client.Close() }()
	group := tenure.NewGroup("cameras", "watchers")

	// The receiver responds only while the partition's handler runs. It never forwards a request.
	var running sync.Map // the handlers' contexts, by partition
	watch := func(ctx context.Context, p *balancer.Partition) error {
		running.Store(p.ID(), ctx)
		defer running.Delete(p.ID())
		<-ctx.Done()
		return nil
	}
	receive := func(camera string) (picture string, refused bool) {
		found, _ := running.Load(camera)
		if ctx, ok := found.(context.Context); !ok || ctx.Err() != nil {
			return "", true
		}
		return "a picture of the " + camera, false
	}
	member, err := balancer.New(client, group, balancer.Fixed("door"), watch, &balancer.Options{Address: "10.0.3.7:7000"})
	if err != nil {
		log.Panic(err)
	}
	ctx, stop := context.WithTimeout(context.Background(), time.Minute)
	var members sync.WaitGroup
	members.Go(func() { _ = member.Run(ctx) })
	defer members.Wait()
	defer stop()

	// The sender can be any process.
	directory, err := balancer.OpenDirectory(ctx, client, group, nil)
	if err != nil {
		log.Panic(err)
	}
	defer directory.Close()
	err = directory.Do(ctx, "door", func(_ context.Context, owner balancer.Owner) error {
		picture, refused := receive("door") // in a program: a request to owner.Address
		if refused {                        // or the connection could not be opened
			return balancer.ErrNotOwner
		}
		fmt.Println(picture, "from", owner.Address)
		return nil
	})
	fmt.Println(err)
	// Output:
	// a picture of the door from 10.0.3.7:7000
	// <nil>
}
