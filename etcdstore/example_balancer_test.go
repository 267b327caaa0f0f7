package etcdstore_test

import (
	"context"
	"fmt"
	"log"
	"slices"
	"sync"
	"time"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/etcdstore"
)

// Three servers share twelve cameras. Each runs this balancer, which watches its share of them until ctx is canceled.
func balance(
	ctx context.Context, store *etcdstore.Store, server string, cameras []string,
	watch func(context.Context, *etcdstore.Claim),
) {
	group := tenure.NewGroup("cameras", "watched")
	stops := make(map[*etcdstore.Claim]func()) // of the cameras that this server watches
	for ctx.Err() == nil {
		var owned []*etcdstore.Claim
		share, err := shareOf(ctx, store, group, server, cameras)
		if err == nil {
			owned, err = store.Claim(ctx, group, server, share, &etcdstore.ClaimOptions{Keep: true})
		}
		if err != nil {
			log.Print("the next round tries again: ", err)
		}
		for _, o := range owned {
			if stops[o] != nil {
				continue // It is already being watched.
			}
			watching, cancel := context.WithCancel(o.Context()) // Also canceled when the camera is lost.
			done := make(chan struct{})
			go func() {
				defer close(done)
				watch(watching, o)
			}()
			stops[o] = func() { cancel(); <-done }
		}
		for o, stop := range stops {
			if err == nil && !slices.Contains(owned, o) { // It is lost, or belongs to the share of another server.
				stop()
				_ = o.Release(ctx, tenure.Position{}) // If it fails, the store tries again.
				delete(stops, o)
			}
		}
		select {
		case <-time.After(time.Second / 10): // in a program: a second
		case <-ctx.Done():
		}
	}
	for _, stop := range stops {
		stop()
	}
}

// shareOf returns the cameras that a server should own: its current ones and unowned ones, up to an even share.
func shareOf(
	ctx context.Context, store *etcdstore.Store, group tenure.Group, server string, cameras []string,
) ([]string, error) {
	// Each server claims a partition named after itself in a separate group, whose owners are thus the live servers.
	servers := tenure.NewGroup("cameras", "servers")
	_, err := store.Claim(ctx, servers, server, []string{server}, &etcdstore.ClaimOptions{Keep: true})
	if err != nil {
		return nil, err
	}
	running, err := store.ListOwnership(ctx, servers)
	if err != nil {
		return nil, err
	}
	listed, err := store.ListOwnership(ctx, group)
	if err != nil {
		return nil, err
	}
	owners := make(map[string]string)
	for _, o := range listed {
		owners[o.PartitionID] = o.OwnerID
	}
	var mine, unowned []string
	for _, camera := range cameras {
		switch owners[camera] {
		case server:
			mine = append(mine, camera)
		case "":
			unowned = append(unowned, camera)
		}
	}
	// All servers list each other in the same order, so their shares add up to all cameras.
	place := slices.IndexFunc(running, func(o tenure.Ownership) bool { return o.PartitionID == server })
	most := (len(cameras) + len(running) - 1 - place) / len(running)
	share := slices.Concat(mine, unowned)
	return share[:min(most, len(share))], nil
}

func Example_balancer() {
	var cameras []string
	for n := range 12 {
		cameras = append(cameras, fmt.Sprint("camera-", n))
	}
	var mu sync.Mutex
	watched := make(map[string]int) // by server
	ctx, stop := context.WithCancel(context.Background())
	var running sync.WaitGroup
	for _, server := range []string{"a", "b", "c"} {
		running.Go(func() {
			store, closeStore := open(context.Background())
			defer closeStore()
			balance(ctx, store, server, cameras, func(ctx context.Context, _ *etcdstore.Claim) {
				mu.Lock()
				watched[server]++
				mu.Unlock()
				<-ctx.Done() // in a program: look at the camera until then
				mu.Lock()
				watched[server]--
				mu.Unlock()
			})
		})
	}
	for even := false; !even; {
		<-time.After(time.Second / 10)
		mu.Lock()
		even = watched["a"] == 4 && watched["b"] == 4 && watched["c"] == 4
		mu.Unlock()
	}
	fmt.Println("each server watches four cameras")
	stop()
	running.Wait()

	// Output:
	// each server watches four cameras
}
