// Command chat serves twelve chat rooms. Each room lives in the memory of one server, which numbers its messages 1, 2,
// 3. Any server accepts a message, and forwards it to the room's owner. A deploy fails no request and leaves no gap in
// the numbers, and even a crash never repeats a number. The program needs only etcd:
//
//	tenure dev &
//	go run ./examples/chat a 8081 &
//	go run ./examples/chat b 8082 &
//	curl -X POST localhost:8081/rooms/tea
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net"
	"net/http"
	"os"
	"os/signal"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/balancer/router"
	"github.com/tenure-go/tenure/etcdstore/etcdenv"
)

const roomNames = "art books chess cooking films games garden jazz music sports tea travel"

func main() {
	if len(os.Args) != 3 {
		log.Fatal("usage: chat NAME PORT")
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := run(ctx, os.Args[1], os.Args[2])
	stop()
	if err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, name, port string) error {
	etcd, err := etcdenv.Connect(ctx, nil)
	if err != nil {
		return err
	}
	defer func() { _ = etcd.Close() }()

	group := tenure.NewGroup("chat", "rooms")
	rooms, err := router.Open(ctx, etcd, group, &router.Options{MaxWait: 15 * time.Second})
	if err != nil {
		return err
	}
	defer rooms.Close()

	// On several machines, listen on the machine's or the pod's IP: the other servers connect to this address.
	listener, err := new(net.ListenConfig).Listen(ctx, "tcp", net.JoinHostPort("127.0.0.1", port))
	if err != nil {
		return err
	}
	host := func(ctx context.Context, p *balancer.Partition) error {
		last := max(p.Position().SequenceNumber(), 0) // -1 in a new room
		return rooms.Serve(ctx, p, &room{server: name, partition: p, last: last})
	}
	member, err := balancer.New(etcd, group, balancer.Fixed(strings.Fields(roomNames)...), host,
		&balancer.Options{OwnerID: name, Address: listener.Addr().String()})
	if err != nil {
		return err
	}

	mux := http.NewServeMux()
	mux.HandleFunc("POST /rooms/{room}", func(w http.ResponseWriter, r *http.Request) {
		rooms.Route(w, r, r.PathValue("room"))
	})
	server := &http.Server{Handler: mux, ReadTimeout: 10 * time.Second}
	log.Println("listening on", listener.Addr())

	running, serving := errgroup.WithContext(ctx)
	running.Go(func() error {
		if err := server.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
			return err
		}
		return nil
	})
	running.Go(func() error {
		err := member.Run(serving) // It hands the rooms over while the server still forwards requests.
		// Give requests longer than MaxWait, but not forever: a streaming response never ends.
		closing, cancel := context.WithTimeout(context.WithoutCancel(ctx), 20*time.Second)
		defer cancel()
		return errors.Join(err, server.Shutdown(closing))
	})
	return running.Wait()
}

// room is the state of a room while this server owns it.
type room struct {
	server    string
	partition *balancer.Partition

	mu   sync.Mutex
	last int64 // the number of the last message
}

// ServeHTTP assigns the next number to a message, and stores it before responding. With Mark instead of
// Checkpoint, the next owner after a crash would repeat numbers.
func (r *room) ServeHTTP(w http.ResponseWriter, _ *http.Request) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if err := r.partition.Checkpoint(tenure.At(r.last + 1)); err != nil {
		// The checkpoint may have been stored, and 503 would tell the client that the request had no effect.
		http.Error(w, "this server has lost the room", http.StatusBadGateway)
		return
	}
	r.last++
	fmt.Println(r.server, r.partition.ID(), r.last)
	_, _ = fmt.Fprintln(w, r.last)
}
