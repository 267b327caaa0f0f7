package etcdstore_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"sync"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/etcdstore"
)

// Three goroutines of a server convert videos in list order. Any number of servers can run this. If one dies, the
// others convert its videos.
func ExampleStore_ClaimNext() {
	ctx := context.Background()
	store, closeStore := open(ctx)
	defer closeStore()
	group, videos := tenure.NewGroup("videos", "converted"), []string{"news", "trailer", "lecture", "outtakes"}
	convert := func(ctx context.Context, video string) error {
		fmt.Println("converted", video)
		return ctx.Err()
	}

	var workers sync.WaitGroup
	for range 3 {
		workers.Go(func() {
			for {
				claim, err := store.ClaimNext(ctx, group, "server-1", videos)
				if errors.Is(err, etcdstore.ErrFinished) {
					return
				} else if err != nil {
					log.Panic(err)
				}
				// The claim's context is canceled before another server can claim the video.
				if err = convert(claim.Context(), claim.Record().PartitionID); err == nil {
					err = claim.Finish(ctx)
				} else {
					err = errors.Join(err, claim.Release(ctx, tenure.Position{}))
				}
				if err != nil {
					log.Print("the video is offered again: ", err)
				}
			}
		})
	}
	workers.Wait()

	// Unordered output:
	// converted news
	// converted trailer
	// converted lecture
	// converted outtakes
}
