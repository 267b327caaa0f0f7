package job_test

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer/job"
)

// One call renders a whole film. A deploy stops it after the current frame, and the next process continues there.
func ExampleInterruptible() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	etcd, err := clientv3.New(clientv3.Config{Endpoints: endpoints()})
	if err != nil {
		log.Print(err)
		return
	}
	defer func() { _ = etcd.Close() }()

	const frames = 3
	render := func(_ context.Context, film job.Part, call *job.Call) (done bool, err error) {
		for frame := call.Position().SequenceNumber() + 1; frame < frames; frame++ {
			select {
			case <-call.Draining():
				return false, nil
			default:
			}

			fmt.Println(film.ID, "frame", frame)
			if err := call.Checkpoint(tenure.At(frame)); err != nil {
				return false, err
			}
		}
		return true, nil
	}

	group := tenure.NewGroup("films", "render")
	films, err := job.New(etcd, group, balancer.Fixed("intro"), job.Interruptible(render), nil)
	if err != nil {
		log.Print(err)
		return
	}
	fmt.Println(films.Run(ctx))
	// Output:
	// intro frame 0
	// intro frame 1
	// intro frame 2
	// <nil>
}
