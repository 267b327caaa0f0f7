package lease

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// dependentKey is one of the keys that a fakeDependent reads with each renewal.
const dependentKey = "/dependent/"

// fakeDependent is a dependent whose methods call the functions that are set.
type fakeDependent struct {
	onReclaim func(ctx context.Context, term *Term, cause error) error
	onClose   func(ctx context.Context)
}

func (*fakeDependent) Reads() ([]clientv3.Op, func(*clientv3.TxnResponse)) {
	reads := []clientv3.Op{clientv3.OpGet(dependentKey), clientv3.OpGet("/followed/", clientv3.WithPrefix())}
	return reads, func(*clientv3.TxnResponse) {}
}

func (d *fakeDependent) Reclaim(ctx context.Context, term *Term, cause error) error {
	if d.onReclaim == nil {
		return nil
	}

	return d.onReclaim(ctx, term, cause)
}

func (d *fakeDependent) Close(ctx context.Context) {
	if d.onClose != nil {
		d.onClose(ctx)
	}
}

// reclaimCall is a call of Reclaim that blocks until the test finishes it, or its context is canceled.
type reclaimCall struct {
	term   *Term
	cause  error
	result chan error

	// canceled receives the term's error at the moment when the call's context is canceled.
	canceled chan error
}

// finish makes Reclaim return err.
func (c *reclaimCall) finish(err error) { c.result <- err }

// attachReclaimer attaches a dependent that hands its calls of Reclaim to the test.
func attachReclaimer(t *testing.T, keeper *Keeper) <-chan *reclaimCall {
	t.Helper()

	calls := make(chan *reclaimCall, 10)
	reclaim := func(ctx context.Context, term *Term, cause error) error {
		call := &reclaimCall{term: term, cause: cause, result: make(chan error, 1), canceled: make(chan error, 1)}
		select {
		case calls <- call:
		case <-ctx.Done():
		}

		select {
		case err := <-call.result:
			return err
		case <-ctx.Done():
			call.canceled <- term.Err()
			return ctx.Err()
		}
	}

	require.NoError(t, keeper.Attach(&fakeDependent{onReclaim: reclaim}))
	return calls
}
