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
//
// Sending only nested transactions would be simpler, but roughly halves the rate of checkpoints when there are many
// callers.
func (c *Client) CommitAll(ctx context.Context, conds []Cond) []Result {
	results := make([]Result, len(conds))
	switch len(conds) {
	case 0:
		return results
	case 1:
		c.commitOne(ctx, conds[0], results)
		return results
	}

	merged, counts := c.Limits.merge(conds)
	mergedResults := make([]Result, len(merged))
	c.sendAll(ctx, merged, mergedResults, false)

	var resending errgroup.Group
	resending.SetLimit(MaxRequestsInFlight)

	from := 0
	for i, whole := range mergedResults {
		part := conds[from : from+counts[i]]
		into := results[from : from+counts[i]]
		from += counts[i]

		// A flat transaction does not show which compare failed. It may even have failed because an earlier copy of it was
		// applied. The nested transactions have the same compares, and their Else branches tell.
		if !whole.Succeeded {
			resending.Go(func() error {
				c.sendAll(ctx, part, into, whole.Repeated)
				return nil
			})

			continue
		}

		// Each Cond gets the responses to its own operations.
		responses := whole.Responses
		for j := range part {
			n := len(part[j].Then)
			into[j] = whole
			into[j].Responses = responses[:n]
			responses = responses[n:]
		}
	}

	_ = resending.Wait() // sendAll returns no error.

	return results
}

// commitOne is CommitAll for a single Cond. It sets results[0].
func (c *Client) commitOne(ctx context.Context, cond Cond, results []Result) {
	if cond.Likely {
		c.send(ctx, []Cond{{If: cond.If, Then: cond.Then}}, results, false)
	}

	if !results[0].Succeeded {
		c.send(ctx, []Cond{cond}, results, results[0].Repeated)
	}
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

	for len(conds) > 0 {
		part := conds[:n]
		into := results[:n]
		running.Go(func() error {
			c.send(ctx, part, into, repeated)
			return nil
		})

		conds = conds[n:]
		results = results[n:]
		n = c.Limits.fit(conds)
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
	case len(conds) == 1, ctx.Err() != nil,
		errors.Is(err, context.DeadlineExceeded), errors.Is(err, tenure.ErrLeaseGone):
		// Either there is nothing to split, or smaller requests would fail in the same way.
		for i := range results {
			results[i] = result
		}
	case c.Limits.Reduce(err, conds...):
		// The request was too large for this server, and is split by the new limits.
		c.sendAll(ctx, conds, results, result.Repeated)
	default:
		// etcd rejects the whole request if the user lacks access to just one key. Bisect, so that the others succeed.
		half := len(conds) / 2
		c.sendAll(ctx, conds[:half], results[:half], result.Repeated)
		c.sendAll(ctx, conds[half:], results[half:], result.Repeated)
	}
}

// CommitFlat is [Client.CommitSome] for items that each take an operation of the outermost transaction. CommitSome
// would first build each transaction for thousands of them, of which about a hundred fit.
func (c *Client) CommitFlat(ctx context.Context, n int, build func(n int) Cond) (int, Result, error) {
	maxOps, _ := c.Limits.Get()
	return c.CommitSome(ctx, min(n, maxOps), build)
}

// CommitSome sends one transaction for as many of n items as fit into it. build returns the transaction for the first n
// items. CommitSome returns the number of items, at least one, and etcd's response.
func (c *Client) CommitSome(ctx context.Context, n int, build func(n int) Cond) (int, Result, error) {
	// Start with as many as fit into nested transactions: half of the limit for each of two levels.
	maxOps, _ := c.Limits.Get()
	n = min(n, maxOps*maxOps/4)

	for {
		cond := build(n)
		width := cond.width()
		size := cond.size()

		// Shrink in proportion to the excess, and by at least one item.
		maxOps, maxBytes := c.Limits.Get()
		isTooLarge := width > maxOps || size > maxBytes
		if n > 1 && isTooLarge {
			n = max(1, min(n-1, n*maxOps/width, n*maxBytes/size))
			continue
		}

		result, err := c.Commit(ctx, cond.If, cond.Then, cond.otherwise())
		if err == nil || n == 1 {
			return n, result, err
		}

		// If the server's limits are lower than we thought, try again with fewer items.
		if !c.Limits.Reduce(err, cond) {
			return n, result, err
		}
	}
}
