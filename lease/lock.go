package lease

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/backoff"
	"github.com/tenure-go/tenure/internal/etcderr"
	"github.com/tenure-go/tenure/internal/identity"
	"github.com/tenure-go/tenure/internal/liveness"
	"github.com/tenure-go/tenure/internal/login"
	"github.com/tenure-go/tenure/internal/loglimit"
)

// livenessInterval is how often a process looks whether the one that it waits for is dead, if both run on one machine.
const livenessInterval = 500 * time.Millisecond

// LockOptions configures [Lock] and [TryLock].
type LockOptions struct {
	// Name is what [Holder] returns while this process has the key. Defaults to the host's name with a random suffix.
	Name string

	// TTL is how long a crashed process keeps the key, see [Options].TTL. Defaults to 10 s.
	TTL time.Duration

	// Logger logs who is waited for, and each lease that is granted, lost or revoked. Defaults to warnings and
	// errors on standard error; [zap.NewNop] turns them off.
	Logger *zap.Logger
}

// Held is a key that this process has.
type Held struct {
	key      string
	revision int64
}

// Revision returns a number that is higher than that of each earlier holder of the key. With it, a system outside etcd
// can reject late requests of former holders: it stores the highest number that it has seen, and rejects lower ones. A
// new holder stores its number there first. Until then, that system would accept late requests of the former one.
func (h *Held) Revision() int64 { return h.revision }

// Fence returns a compare that succeeds only while this process has the key. With it, etcd rejects late transactions of
// former holders. Such a transaction needs an operation: a member of etcd answers compares alone from its own copy,
// which may be outdated.
func (h *Held) Fence() clientv3.Cmp {
	return clientv3.Compare(clientv3.CreateRevision(h.key), "=", h.revision)
}

// Lock waits until this process has the key, calls hold, and releases the key when hold has returned. Processes get the
// key in the order in which they have asked for it. So all of them call hold, one after another. If only one should do
// the work, its hold keeps the key until the context ends.
//
// The context of hold ends with ctx, and before another process can have the key. hold should then return at once. It
// cannot be stopped in the middle of a step, so a step that must not happen late needs a fence: see [Held].
//
// Lock returns the error of hold. If the key was lost before hold returned, the error also wraps [ErrKeyLost] and the
// reason. Other errors mean that hold was not called: ctx's error, with the reason that etcd does
// not answer; [tenure.ErrPermissionDenied]; [tenure.ErrUnsupported]; [tenure.ErrInvalidArgument].
//
// The key is released in any case: when hold fails or panics, when ctx has ended, for example with a signal, and when
// the process dies. In the last case, others have to wait until the lease expires, unless the next one, or one that
// starts, runs on the same machine. If etcd does not answer after ctx has ended, Lock gives up after 2 s.
//
// Each process has a record under key + "/", for which the client's user needs the permissions to read and write. Store
// nothing else there. The records are like those of etcd's package concurrency: "etcdctl elect --listen KEY" shows who
// has the key.
func Lock(
	ctx context.Context, client *clientv3.Client, key string, hold func(ctx context.Context, held *Held) error,
	options *LockOptions,
) error {
	_, err := runLocked(ctx, client, key, hold, options, true)
	return err
}

// TryLock is [Lock] for a process that does not want to wait. It returns false if another process has the key, or waits
// for it. A process that tries later gets the key again: hold has to look whether its work is already done.
func TryLock(
	ctx context.Context, client *clientv3.Client, key string, hold func(ctx context.Context, held *Held) error,
	options *LockOptions,
) (held bool, err error) {
	return runLocked(ctx, client, key, hold, options, false)
}

// Holder returns the name of the process that has a key, or "" if there is none. It is for screens and logs: another
// process may have the key by the time it returns.
func Holder(ctx context.Context, client *clientv3.Client, key string) (name string, err error) {
	first, err := oldestWaiter(ctx, client.KV, key+"/", zap.NewNop())
	if first == nil || err != nil {
		return "", err
	}
	return decodeWaiter(first).Name, nil
}

// oldestWaiter returns the record of the process that has a key, or nil if there is none. It logs why it has to wait.
func oldestWaiter(
	ctx context.Context, keys clientv3.KV, prefix string, log *zap.Logger,
) (first *mvccpb.KeyValue, err error) {
	err = retry(ctx, backoff.New(reclaimMinBackoff, reclaimMaxBackoff), func(ctx context.Context) error {
		found, err := keys.Get(clientv3.WithRequireLeader(ctx), prefix, clientv3.WithFirstCreate()...)
		if err == nil && len(found.Kvs) > 0 {
			first = found.Kvs[0]
		}
		if err = etcderr.Classify(err); err != nil && retriableAtStart(err) {
			log.Warn("etcd does not answer yet (will retry)", zap.Error(err))
		}
		return err
	}, retriableAtStart)
	return first, denied(prefix, err)
}

// denied adds to an error of etcd which permissions are necessary, if one is missing.
func denied(prefix string, err error) error {
	if !errors.Is(err, tenure.ErrPermissionDenied) || etcderr.PasswordRefused(err) {
		return err
	}
	return fmt.Errorf("lease: this user of etcd may not read and write all keys that begin with %s: grant it the "+
		"permission \"readwrite\" for this prefix: %w", prefix, err)
}

// waiter is the record of a process that has a key or waits for it. That with the lowest create revision has the key.
type waiter struct {
	Name    string `json:"name"`
	Process string `json:"process,omitzero"` // the name of a [liveness.Lock]
}

// decodeWaiter decodes a record. Those of etcd's package concurrency have only a name.
func decodeWaiter(kv *mvccpb.KeyValue) waiter {
	var w waiter
	if json.Unmarshal(kv.Value, &w) != nil || w.Name == "" {
		return waiter{Name: string(kv.Value)}
	}
	return w
}

// errRecordGone means that somebody has deleted the record of this process.
var errRecordGone = errors.New("the record was deleted")

// lock is a call of [Lock] or [TryLock]. It is the dependent of its keeper.
type lock struct {
	client *clientv3.Client
	keys   clientv3.KV
	prefix string // of the records
	value  string
	keeper *Keeper
	log    *zap.Logger

	released chan struct{} // receives when a renewal has not found the record before

	mu     sync.Mutex
	before string // the key of the record that this process waits for
	held   *Held  // nil while this process waits
	lose   context.CancelCauseFunc
}

func runLocked(
	ctx context.Context, client *clientv3.Client, key string, hold func(ctx context.Context, held *Held) error,
	options *LockOptions, wait bool,
) (held bool, err error) {
	if options == nil {
		options = &LockOptions{}
	}
	if key == "" {
		return false, &tenure.ArgumentError{Field: "key", Value: key, Want: "a key of etcd, such as /labels/printer"}
	}
	if hold == nil {
		return false, &tenure.ArgumentError{Field: "hold", Value: "nil", Want: "a function"}
	}
	l := &lock{
		client: client, keys: login.KV(client, login.ConnectionOf(client)), prefix: key + "/",
		log: loglimit.New(options.Logger).With(zap.String("key", key)), released: make(chan struct{}, 1),
	}
	// Most calls of TryLock need no lease of their own. The read also finds out whether it is permitted.
	first, err := oldestWaiter(ctx, l.keys, l.prefix, l.log)
	if err != nil || !wait && first != nil && first.Lease != 0 && !liveness.IsDead(decodeWaiter(first).Process) {
		return false, err
	}
	l.keeper, err = NewKeeper(ctx, client, &Options{TTL: options.TTL, ReadKey: l.prefix, Logger: options.Logger})
	if err != nil {
		return false, err
	}
	process, _ := liveness.Acquire() // Without it, others wait until the lease of a dead process has expired.
	defer func() {
		// After a deadline, Close would not try to release the key. After a cancellation it does.
		closing, cancel := context.WithCancel(context.WithoutCancel(ctx))
		defer cancel()
		defer context.AfterFunc(ctx, cancel)()
		if err := l.keeper.Close(closing); err != nil {
			l.log.Warn("key not released, others wait until the lease expires", zap.Error(err))
			_ = process.File().Close() // The next process on this machine revokes the lease, as if this one were dead.
			return
		}
		process.Release()
	}()
	if err := l.keeper.Attach(l); err != nil {
		return false, err
	}
	if first != nil {
		l.revokeDead(ctx, first) // Those on other machines that wait for it cannot know that it is dead.
	}
	name := cmp.Or(options.Name, identity.NewOwnerID())
	value, err := json.Marshal(waiter{Name: name, Process: process.Name()})
	if err != nil {
		return false, fmt.Errorf("lease: encode %q: %w", name, err)
	}
	l.value = string(value)
	term, mine, err := l.acquire(ctx, wait)
	if err != nil || mine == nil {
		return false, err
	}
	return true, l.run(ctx, term, mine, hold)
}

// acquire waits for the key. It returns nil if another process has it and wait is false.
func (l *lock) acquire(ctx context.Context, wait bool) (*Term, *Held, error) {
	for {
		term, err := l.keeper.Term(ctx)
		if err != nil {
			return nil, nil, err
		}
		waiting, stop := endWith(ctx, term)
		var held *Held
		if wait {
			held, err = l.queue(waiting, term)
		} else {
			held, err = l.try(waiting, term)
		}
		stop(nil)
		switch {
		case ctx.Err() != nil:
			if errors.Is(err, ctx.Err()) {
				err = nil // It has no further reason.
			}
			return nil, nil, fmt.Errorf("lease: %s not acquired: %w", strings.TrimSuffix(l.prefix, "/"), withReason(ctx, err))
		case errors.Is(err, tenure.ErrLeaseGone):
			term.ReportGone()
		case errors.Is(err, errRecordGone), term.Err() != nil: // The next record is on the next lease.
		default:
			return term, held, denied(l.prefix, err)
		}
	}
}

// try puts the record if there is no other.
func (l *lock) try(ctx context.Context, term *Term) (*Held, error) {
	own := l.record(term)
	for {
		answer, err := l.commit(ctx, clientv3.Compare(clientv3.CreateRevision(l.prefix), "=", 0).WithPrefix(),
			l.put(term), clientv3.OpGet(l.prefix, clientv3.WithFirstCreate()...))
		if err != nil {
			return nil, err
		}
		if answer.Succeeded {
			return &Held{own, answer.Header.Revision}, nil
		}
		first := answer.Responses[0].GetResponseRange().Kvs[0]
		if string(first.Key) == own { // An earlier copy of the request was applied.
			return &Held{own, first.CreateRevision}, nil
		}
		if !l.revokeDead(ctx, first) {
			return nil, nil //nolint:nilnil // It is documented.
		}
	}
}

// queue puts the record and waits until it is the oldest one. It watches only the record before its own, so that not
// all processes wake up when the key is released.
func (l *lock) queue(ctx context.Context, term *Term) (*Held, error) {
	own := l.record(term)
	answer, err := l.commit(ctx, clientv3.Compare(clientv3.CreateRevision(own), "=", 0), l.put(term), clientv3.OpGet(own))
	if err != nil {
		return nil, err
	}
	held := &Held{own, answer.Header.Revision}
	if !answer.Succeeded { // An earlier copy of the request was applied.
		held.revision = answer.Responses[0].GetResponseRange().Kvs[0].CreateRevision
	}
	pause := backoff.New(reclaimMinBackoff, reclaimMaxBackoff)
	for logged := ""; ; {
		answer, err := l.commit(ctx, held.Fence(),
			clientv3.OpGet(l.prefix, append(clientv3.WithLastCreate(), clientv3.WithMaxCreateRev(held.revision-1))...))
		if err != nil {
			return nil, err
		}
		if !answer.Succeeded {
			return nil, errRecordGone
		}
		before := answer.Responses[0].GetResponseRange().Kvs
		if len(before) == 0 {
			return held, nil
		}
		if l.revokeDead(ctx, before[0]) {
			continue
		}
		if name := decodeWaiter(before[0]).Name; name != logged {
			l.log.Info("waiting for another process", zap.String("name", name))
			logged = name
		}
		if !l.awaitRelease(ctx, before[0], answer.Header.Revision+1) && pause.Wait(ctx) != nil {
			return nil, ctx.Err()
		}
	}
}

// awaitRelease returns true when a record is deleted, or its process is known to be dead. It returns false if the watch
// ends before. The renewals of the lease read the record too, because some releases of etcd have lost events.
func (l *lock) awaitRelease(ctx context.Context, record *mvccpb.KeyValue, revision int64) bool {
	l.mu.Lock()
	l.before = string(record.Key)
	l.mu.Unlock()
	ctx, cancel := context.WithCancel(login.WithOwnStream(clientv3.WithRequireLeader(ctx), l.client))
	defer cancel()
	deletion := l.client.Watch(ctx, string(record.Key), clientv3.WithRev(revision), clientv3.WithFilterPut())
	process := decodeWaiter(record).Process
	look := time.NewTicker(livenessInterval)
	defer look.Stop()
	for {
		select {
		case answer, open := <-deletion:
			if !open || len(answer.Events) > 0 {
				return open
			}
		case <-l.released:
			return true
		case <-look.C:
			if liveness.IsDead(process) {
				return true
			}
		}
	}
}

// revokeDead revokes the lease of a process that is known to be dead. It reports whether that has succeeded. A record
// without a lease was copied from another etcd, and stays forever if nobody deletes it.
func (l *lock) revokeDead(ctx context.Context, kv *mvccpb.KeyValue) bool {
	if key := string(kv.Key); kv.Lease == 0 {
		_, err := l.commit(ctx, clientv3.Compare(clientv3.ModRevision(key), "=", kv.ModRevision), clientv3.OpDelete(key))
		return err == nil
	}
	process := decodeWaiter(kv).Process
	if !liveness.IsDead(process) {
		return false
	}
	err := l.keeper.etcd.revoke(ctx, clientv3.LeaseID(kv.Lease))
	if err != nil && !errors.Is(err, tenure.ErrLeaseGone) {
		return false // It expires.
	}
	liveness.Forget(process)
	return true
}

// record returns the key of this process's record. It is the same that etcd's package concurrency would use.
func (l *lock) record(term *Term) string { return fmt.Sprintf("%s%x", l.prefix, int64(term.ID())) }

func (l *lock) put(term *Term) clientv3.Op {
	return clientv3.OpPut(l.record(term), l.value, clientv3.WithLease(term.ID()))
}

// commit sends a transaction until etcd answers or ctx ends.
func (l *lock) commit(
	ctx context.Context, compare clientv3.Cmp, then clientv3.Op, otherwise ...clientv3.Op,
) (answer *clientv3.TxnResponse, err error) {
	err = retry(ctx, backoff.New(reclaimMinBackoff, reclaimMaxBackoff), func(ctx context.Context) (err error) {
		answer, err = l.keys.Txn(clientv3.WithRequireLeader(ctx)).If(compare).Then(then).Else(otherwise...).Commit()
		return etcderr.Classify(err)
	}, etcderr.Transient)
	return answer, err
}

// run calls hold with a context that ends when the key can no longer be trusted.
func (l *lock) run(
	ctx context.Context, term *Term, held *Held, hold func(ctx context.Context, held *Held) error,
) error {
	running, stop := endWith(ctx, term)
	defer stop(nil)
	l.mu.Lock()
	l.held, l.lose = held, stop
	l.mu.Unlock()
	l.log.Info("key acquired", zap.Int64("revision", held.revision))
	err := hold(running, held)
	_ = running.Err() // The term may have ended just now.
	lost := context.Cause(running)
	if reason := term.Err(); reason != nil && !errors.Is(lost, ErrKeyLost) { // after ctx had ended
		lost = fmt.Errorf("%w: %w", ErrKeyLost, reason)
	}
	switch {
	case !errors.Is(lost, ErrKeyLost) || errors.Is(err, ErrKeyLost):
		return err
	case err == nil:
		return lost
	}
	return fmt.Errorf("%w: %w", lost, err)
}

// Reads implements [Dependent]. The renewals of the lease also read the record, in case somebody deletes it, or the one
// that this process waits for.
func (l *lock) Reads() ([]clientv3.Op, func(*clientv3.TxnResponse)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	held, lose, key := l.held, l.lose, cmp.Or(l.before, l.prefix)
	if held != nil {
		key = held.key
	}
	return []clientv3.Op{clientv3.OpGet(key)}, func(answer *clientv3.TxnResponse) {
		switch {
		case len(answer.Responses[0].GetResponseRange().Kvs) > 0:
		case held != nil:
			lose(fmt.Errorf("%w: somebody has deleted %s", ErrKeyLost, held.key))
		default:
			select {
			case l.released <- struct{}{}: // If the process does not wait any more, it looks once too often.
			default:
			}
		}
	}
}

// Reclaim implements [Dependent]. Until hold has returned, the key stays on its lease, and nobody else gets it before
// that expires.
func (l *lock) Reclaim(ctx context.Context, _ *Term, _ error) error {
	l.mu.Lock()
	held := l.held
	l.mu.Unlock()
	if held != nil {
		<-ctx.Done()
	}
	return nil
}

// Close implements [Dependent].
func (l *lock) Close(context.Context) {}

// termContext ends with a term. Its Err also finds out that the term has ended if no timer has fired yet.
type termContext struct {
	context.Context

	term *Term
	end  context.CancelCauseFunc
}

func endWith(ctx context.Context, term *Term) (context.Context, context.CancelCauseFunc) {
	ctx, end := context.WithCancelCause(ctx)
	bound := termContext{ctx, term, end}
	_ = bound.Err() // The term may have ended before.
	go func() {
		select {
		case <-term.Done():
			_ = bound.Err()
		case <-ctx.Done():
		}
	}()
	return bound, end
}

// Err implements [context.Context].
func (c termContext) Err() error {
	if err := c.term.Err(); err != nil {
		c.end(fmt.Errorf("%w: %w", ErrKeyLost, err))
	}
	return c.Context.Err()
}
