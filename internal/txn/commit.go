package txn

import (
	"context"
	"errors"

	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"

	"github.com/tenure-go/tenure"
)

// MaxRequestsInFlight is how many requests a call of CommitAll sends concurrently. That is enough for a thousand
// claims. More would not be faster, because etcd applies them sequentially.
const MaxRequestsInFlight = 5

// CommitAll sends the Conds in as few requests as the server's limits allow, and returns their results in the same
// order. Each Cond succeeds or fails independently of the others. CommitAll returns when all have a result or ctx is
// canceled.
//
// Compares nearly always succeed, so it first optimistically merges the Conds into flat transactions without an Else,
// which etcd stores and applies faster. If a merged transaction fails, its Conds are resent as nested transactions.
func (c *Client) CommitAll(ctx context.Context, conds []Cond) []Result {
	results := make([]Result, len(conds))
	switch len(conds) {
	case 0:
		return results
	case 1:
		if conds[0].Likely {
			c.send(ctx, []Cond{{If: conds[0].If, Then: conds[0].Then}}, results, false)
		}

		if !results[0].Succeeded {
			c.send(ctx, conds, results, results[0].Repeated)
		}

		return results
	}

	merged, counts := c.Limits.merge(conds)
	outcomes := make([]Result, len(merged))
	c.sendAll(ctx, merged, outcomes, false)
	var again errgroup.Group
	again.SetLimit(MaxRequestsInFlight)
	from := 0
	for i, whole := range outcomes {
		part := conds[from : from+counts[i]]
		into := results[from : from+counts[i]]
		from += counts[i]
		if !whole.Succeeded {
			again.Go(func() error { c.sendAll(ctx, part, into, whole.Repeated); return nil })
			continue
		}

		responses := whole.Responses
		for j := range part {
			n := len(part[j].Then)
			into[j] = whole
			into[j].Responses = responses[:n]
			responses = responses[n:]
		}
	}

	_ = again.Wait() // sendAll returns no error.
	return results
}

// sendAll splits Conds into requests. repeated reports whether an earlier request with these Conds got no response.
func (c *Client) sendAll(ctx context.Context, conds []Cond, results []Result, repeated bool) {
	n := c.Limits.fit(conds)
	if n == len(conds) {
		// A single request needs no goroutine.
		c.send(ctx, conds, results, repeated)
		return
	}

	var running errgroup.Group
	running.SetLimit(MaxRequestsInFlight)
	for from, to := 0, n; from < len(conds); to = from + c.Limits.fit(conds[from:]) {
		part := conds[from:to]
		into := results[from:to]
		running.Go(func() error { c.send(ctx, part, into, repeated); return nil })
		from = to
	}

	_ = running.Wait() // send returns no error.
}

// send sends Conds in one request: several as nested transactions, a single one without nesting.
func (c *Client) send(ctx context.Context, conds []Cond, results []Result, repeated bool) {
	compares := conds[0].If
	then := conds[0].Then
	otherwise := conds[0].otherwise()
	if len(conds) > 1 {
		compares = nil
		then = make([]clientv3.Op, len(conds))
		otherwise = nil
		for i, cond := range conds {
			then[i] = clientv3.OpTxn(cond.If, cond.Then, cond.otherwise())
		}
	}

	result, err := c.Commit(ctx, compares, then, otherwise)
	result.Repeated = result.Repeated || repeated
	result.Err = UnknownIf(result.Repeated, err)
	switch {
	case err == nil && len(conds) > 1:
		for i := range conds {
			results[i] = result
			results[i].Outcome, _ = result.Nested(i)
		}
	case len(conds) == 1, ctx.Err() != nil, errors.Is(err, tenure.ErrLeaseGone):
		for i := range results {
			results[i] = result
		}
	case c.Limits.Reduce(err, conds...):
		c.sendAll(ctx, conds, results, result.Repeated)
	default:
		// The user may lack access to just one key. Bisect, so that the others succeed.
		half := len(conds) / 2
		c.sendAll(ctx, conds[:half], results[:half], result.Repeated)
		c.sendAll(ctx, conds[half:], results[half:], result.Repeated)
	}
}

// CommitSome sends one transaction for as many of n items as fit into it. build returns the transaction for the first n
// items. CommitSome returns the number of items, at least one, and etcd's response.
func (c *Client) CommitSome(ctx context.Context, n int, build func(n int) Cond) (int, Result, error) {
	ops, _ := c.Limits.Get()
	for n = min(n, ops*ops/4); ; { // as many as fit with nested transactions
		cond := build(n)
		width := cond.width()
		size := cond.size()
		if ops, bytes := c.Limits.Get(); n > 1 && (width > ops || size > bytes) {
			n = max(1, min(n-1, n*ops/width, n*bytes/size))
			continue
		}

		result, err := c.Commit(ctx, cond.If, cond.Then, cond.otherwise())
		if err == nil || n == 1 || !c.Limits.Reduce(err, cond) {
			return n, result, err
		}
	}
}
