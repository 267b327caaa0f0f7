// Package memberctx is what package balancer offers to the module's own clients beyond its public API: to packages consumer
// and job, and to the command.
//
// They create a member with balancer.New, like any program. The rest travels in contexts: a [Client] in that of
// Member.Run, and a [Run] in that of each handler.
package memberctx

import (
	"context"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/etcdstore"
	"github.com/tenure-go/tenure/internal/groups"
)

// Client changes how a member runs. The zero value is that of a program.
type Client struct {
	// Store is the member's store, which Member.Run closes. If it is nil, Member.Run creates one.
	Store *etcdstore.Store

	// Command is published in the member's records, see [groups.Member].Command.
	Command string

	// HandlesAhead says that the handler omits the events in [Progress].Ahead. Otherwise the member removes that list from
	// the checkpoint before it starts the handler.
	HandlesAhead bool

	// ReportsTrouble says that the handler retries its own work. The member then applies no stall limit, and the handler
	// counts as working only while it reports no failures.
	ReportsTrouble bool

	// Exhausted is nil unless partitions end. The member calls it when it owns nothing, the planner has nothing left to
	// assign, and the source lists nothing new. If it returns true, the member leaves, and Member.Run returns nil.
	Exhausted func(ctx context.Context, records *groups.Store) (bool, error)
}

// Run is one run of a handler, under one ownership. The handler uses either this or its balancer.Partition to write
// checkpoints, not both.
//
//nolint:interfacebloat // It is all that one type of package balancer offers to the packages above it.
type Run interface {
	Ownership() tenure.Ownership
	Owned() context.Context
	Remaining() time.Duration // of the trust in the lease
	Records() *groups.Store
	Log() *zap.Logger
	Mixed() bool // the group has owners that are not members

	// Start returns the checkpoint that the claim has read, or why it cannot be decoded. Only handlers of partitions that
	// end are started in that case.
	Start() (Progress, error)

	// Mark reports that work has succeeded. The member calls at when it writes the next checkpoint, so at must not wait
	// for the member.
	Mark(at func() Progress)

	// Checkpoint calls at while no other checkpoint is being written, and stores the result together with ops. If that
	// fails, the run ends and writes nothing more. It does not count as work that has succeeded.
	Checkpoint(at func() Progress, ops ...clientv3.Op) error

	// Save is Checkpoint, but sends nothing if there are no ops and the run has already stored the result.
	Save(at func() Progress, ops ...clientv3.Op) error

	// Behind reports whether a checkpoint has been waiting for etcd for a whole checkpoint interval.
	Behind() bool

	// Report replaces what the member knows about trouble that the client handles without returning.
	Report(trouble Trouble)

	// Time makes a call of the program visible while it is slow, until end is called. That outlasts Owned.
	Time(call Timed) (end func())

	// Abort cancels Owned. Unlike a return, it works while a call hangs.
	Abort(cause error)

	// Finish ends the partition for the whole group when the handler returns. It has no effect once Owned is canceled.
	Finish()
}

// Progress is the content of a checkpoint.
type Progress struct {
	tenure.Position

	// Ahead lists the events after the position that are processed too, see package ahead.
	Ahead string

	// Ledger is the version of the handler's own record of its effects that the checkpoint was written after, if any.
	Ledger string
}

// Trouble describes a run that makes no progress. The zero value means that all is well.
type Trouble struct {
	Failures int   // of the event or the step that fails, in a row
	Err      error // the latest one

	// Event is the event that blocks the partition. It is zero if there is none, or if it has no position.
	Event tenure.Position

	Move bool // nothing succeeds here, so another member should try
}

// Timed is a running call of the program.
type Timed struct {
	// Purpose continues "the handler has taken a minute to", as "flush the sink" does. It is a constant, because it is
	// public. It is empty for the handler's own function.
	Purpose string

	Began time.Time
	Event tenure.Position // the call's first one, or zero
}

// SlowAfter returns the duration from which a call is slow. By its drain timeout, a program says how long its calls may
// take. Records count whole seconds.
func SlowAfter(drainTimeout time.Duration) time.Duration { return max(drainTimeout/2, time.Second) }

type (
	clientKey  struct{}
	runKey     struct{}
	recordsKey struct{}
)

// WithClient returns a context for Member.Run. The member does not pass the client on to its handlers and its source.
func WithClient(ctx context.Context, c Client) context.Context {
	return context.WithValue(ctx, clientKey{}, c)
}

// ClientOf returns the context's client, or the zero value.
func ClientOf(ctx context.Context) Client {
	c, _ := ctx.Value(clientKey{}).(Client)
	return c
}

// WithRun returns a context for a handler.
func WithRun(ctx context.Context, r Run) context.Context { return context.WithValue(ctx, runKey{}, r) }

// RunOf returns the run of a handler's context, or of one derived from it or from [Run].Owned. It returns nil for
// others.
func RunOf(ctx context.Context) Run { //nolint:ireturn // Package balancer implements it.
	r, _ := ctx.Value(runKey{}).(Run)
	return r
}

// WithRecords returns a context for a source.
func WithRecords(ctx context.Context, records *groups.Store) context.Context {
	return context.WithValue(ctx, recordsKey{}, records)
}

// RecordsOf returns the member's store if ctx is that of a source, and nil otherwise.
func RecordsOf(ctx context.Context) *groups.Store {
	records, _ := ctx.Value(recordsKey{}).(*groups.Store)
	return records
}
