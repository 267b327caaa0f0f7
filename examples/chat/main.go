// Command chat serves twelve chat rooms. Each room lives in the memory of one server, which numbers its messages 1, 2,
// 3. Any server accepts a message, and forwards it to the room's owner. The program needs only etcd:
//
//	tenure dev &
//	go run ./examples/chat a 8081 &
//	go run ./examples/chat b 8082 &
//	curl -d hello localhost:8081/rooms/tea
//
// It guarantees:
//
//   - A message gets at most one number, and a room never repeats a number, even after a crash.
//   - A handover leaves no gap in the numbers. While a room moves, or its owner is dead, new messages wait for the next
//     owner, for up to 30 s.
//   - Status 200 returns the message's number. After 400, 404 or 503, the message has no number, and can be sent again.
//
// It does not guarantee that every request succeeds. If the owner crashes, hangs, loses the room or exits while a
// message is being sent to it, the status is 502: the message may have a number that the client never learns. This can
// happen even in a deploy, if the old owner exits just as a server with a stale directory connects. To retry such a
// message safely, a program would give it an ID, and deduplicate in the room.
//
// The servers do not authenticate each other, and assume that no other program takes over a dead server's address.
package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/signal"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/etcdstore/etcdenv"
)

const roomNames = "art books chess cooking films games garden jazz music sports tea travel"

const (
	// maxWait limits the forwarding of a message. It exceeds the lease TTL, so that a message can wait out a crash.
	maxWait = 30 * time.Second

	maxMessageBytes = 4 << 10
)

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
	directory, err := balancer.OpenDirectory(ctx, etcd, group, nil)
	if err != nil {
		return err
	}
	defer directory.Close()
	s := newServer(name, directory)

	// On several machines, listen on the machine's or the pod's IP: the other servers connect to this address.
	listener, err := new(net.ListenConfig).Listen(ctx, "tcp", net.JoinHostPort("127.0.0.1", port))
	if err != nil {
		return err
	}
	member, err := balancer.New(etcd, group, balancer.Fixed(strings.Fields(roomNames)...), s.host,
		&balancer.Options{OwnerID: name, Address: listener.Addr().String()})
	if err != nil {
		return err
	}

	mux := http.NewServeMux()
	mux.HandleFunc("POST /rooms/{room}", s.forward)
	mux.HandleFunc("POST /owned/{room}", s.receive)

	// Before you expose this server, see what SECURITY.md asks of a program's own.
	web := &http.Server{Handler: mux, ReadTimeout: 10 * time.Second}
	log.Println("listening on", listener.Addr())

	running, serving := errgroup.WithContext(ctx)
	running.Go(func() error {
		if err := web.Serve(listener); !errors.Is(err, http.ErrServerClosed) {
			return err
		}
		return nil
	})
	running.Go(func() error {
		// The member hands its rooms over while the server still forwards requests.
		err := member.Run(serving)

		closing, cancel := context.WithTimeout(context.WithoutCancel(ctx), maxWait+5*time.Second)
		defer cancel()
		return errors.Join(err, web.Shutdown(closing))
	})
	return running.Wait()
}

// server forwards messages to the owners of their rooms, and hosts the rooms that it owns.
type server struct {
	name      string
	directory *balancer.Directory
	client    *http.Client
	rooms     sync.Map // the *room of each running handler, by name
}

func newServer(name string, directory *balancer.Directory) *server {
	// Each message gets a new connection. If the owner had died, a message on an idle connection could fail in the same
	// way as one that the owner had received, and we could not retry it.
	transport := &http.Transport{
		DisableKeepAlives: true,
		DialContext:       (&net.Dialer{Timeout: 2 * time.Second}).DialContext,
	}

	return &server{name: name, directory: directory, client: &http.Client{Transport: transport}}
}

// forward takes a client's message to the owner of its room, which may be this server.
func (s *server) forward(w http.ResponseWriter, r *http.Request) {
	message, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxMessageBytes))
	if err != nil {
		http.Error(w, "the message is incomplete or too long", http.StatusBadRequest)
		return
	}

	ctx, cancel := context.WithTimeout(r.Context(), maxWait)
	defer cancel()
	name := r.PathValue("room")
	var number int64
	err = s.directory.Do(ctx, name, func(ctx context.Context, owner balancer.Owner) (err error) {
		number, err = s.send(ctx, owner.Address, name, message)
		return err
	})

	switch {
	case err == nil:
		_, _ = fmt.Fprintln(w, number)
	case errors.Is(err, balancer.ErrUnknownPartition):
		http.Error(w, "no such room", http.StatusNotFound)
	case errors.Is(err, balancer.ErrNotDelivered):
		log.Println(err)
		http.Error(w, "the message was not delivered", http.StatusServiceUnavailable)
	default:
		log.Println(err)
		http.Error(w, "the message may or may not have been delivered", http.StatusBadGateway)
	}
}

// send sends a message to an owner, and returns its number. It returns ErrNotOwner, which makes the directory retry,
// only if the message cannot have reached the room.
func (s *server) send(ctx context.Context, address, name string, message []byte) (int64, error) {
	target := "http://" + address + "/owned/" + url.PathEscape(name)
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, target, bytes.NewReader(message))
	if err != nil {
		return 0, err
	}

	response, err := s.client.Do(request)
	if failed, ok := errors.AsType[*net.OpError](err); ok && failed.Op == "dial" {
		return 0, fmt.Errorf("%w: %w", balancer.ErrNotOwner, err)
	}
	if err != nil {
		return 0, err
	}
	defer func() { _ = response.Body.Close() }()

	switch response.StatusCode {
	case http.StatusOK:
		var number int64
		_, err := fmt.Fscan(response.Body, &number)
		return number, err
	case http.StatusMisdirectedRequest:
		return 0, balancer.ErrNotOwner
	default:
		return 0, fmt.Errorf("%s responded with %s", address, response.Status)
	}
}

// receive handles a forwarded message. It never forwards it again: two servers whose directories disagree would send
// it back and forth.
func (s *server) receive(w http.ResponseWriter, r *http.Request) {
	message, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxMessageBytes))
	if err != nil {
		http.Error(w, "the message is incomplete or too long", http.StatusBadRequest)
		return
	}

	var number int64
	err = balancer.ErrNotOwner
	found, _ := s.rooms.Load(r.PathValue("room"))
	if hosted, ok := found.(*room); ok {
		number, err = hosted.post(message)
	}

	switch {
	case err == nil:
		_, _ = fmt.Fprintln(w, number)
	case errors.Is(err, balancer.ErrNotOwner):
		http.Error(w, "this server does not host the room", http.StatusMisdirectedRequest)
	default:
		// The checkpoint may have been stored, so the sender must not retry.
		http.Error(w, "this server has lost the room", http.StatusBadGateway)
	}
}

// host is the handler of a room. It runs while this server owns the room.
func (s *server) host(ctx context.Context, p *balancer.Partition) error {
	// The sequence number of a new room is -1.
	hosted := &room{server: s.name, partition: p, last: max(p.Position().SequenceNumber(), 0)}
	s.rooms.Store(p.ID(), hosted)

	<-ctx.Done()

	// The member releases the room when we return, so wait for the message that is being numbered.
	s.rooms.CompareAndDelete(p.ID(), hosted)
	hosted.close()
	return nil
}

// room is the state of a room while this server owns it.
type room struct {
	server    string
	partition *balancer.Partition

	mu     sync.Mutex
	last   int64 // the number of the last message
	closed bool
}

// post assigns the next number to a message, and stores it before returning. With Mark instead of Checkpoint, the next
// owner after a crash would repeat numbers. etcd rejects the checkpoint if the room has another owner.
func (r *room) post(message []byte) (int64, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.closed {
		return 0, balancer.ErrNotOwner
	}

	if err := r.partition.Checkpoint(tenure.At(r.last + 1)); err != nil {
		return 0, err
	}
	r.last++
	fmt.Printf("%s %s %d %q\n", r.server, r.partition.ID(), r.last, message)

	return r.last, nil
}

func (r *room) close() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.closed = true
}
