package simulation

import (
	"context"
	"errors"
	"strings"
	"time"

	"github.com/tenure-go/tenure"
)

// The rules for the four calls of the checkpoint store.

// A processor without a rival never has to close a reader: no listing, claim or checkpoint says that the partition is
// lost. The write of a rival may reach the model after the result that it has caused, so this is called later.
func (pr *processor) readersCloseOnlyForRivals(p *partition, r *feedReader, cause error) {
	// After a revocation, the reader stays open until the next listing, which a cut can delay.
	wasRevoked := pr.m.process.unaware.overlap(r.listedAt, pr.w.now())

	isExcused := pr.hasRival[p] || pr.w.wasRolledBack(pr.w.now()-2*time.Minute) ||
		pr.w.excuses(limitRevocation, wasRevoked) ||
		pr.w.excuses(limitLostReaders, p.group.wasEmptiedSince(pr.w.now()-2*time.Minute))
	pr.m.expectf(isExcused, "it has lost %v: %v", p, cause)
}

// Rejected checkpoints aside, a call fails only if its context is canceled, or etcd is full.
func (pr *processor) callsFailOnlyAtDeadline(ctx context.Context, err error) {
	isTimeout := ctx.Err() != nil && errors.Is(err, ctx.Err())
	pr.m.expectf(err == nil || isTimeout || strings.Contains(err.Error(), "space"), "a call returns: %v", err)
}

// Once a processor has seen another owner, its store claims the partition only if it is asked to.
func (pr *processor) lostPartitionsStayLost(p *partition) {
	lostAt := pr.lostAt[p]
	pr.m.expectf(lostAt == 0 || pr.w.now() < lostAt+time.Second, "it owns %v, which it lost at %v", p, lostAt)
}

// A checkpoint that is acknowledged was stored, or replaced by a concurrent one. This is called a little later.
func (pr *processor) acknowledgedWritesAreStored(p *partition, sentAt time.Duration) {
	pr.m.expectf(pr.storedAt[p] >= sentAt || pr.w.wasRolledBack(sentAt), "that of %v at %v is missing", p, sentAt)
}

// A checkpoint covers only events that were handled.
func (f *feed) processorsMissNothing(at tenure.Position) {
	f.p.expectf(numberOf(at) < f.firstUnhandled(), "the checkpoint at %v covers %d", at, f.firstUnhandled())
}

// A process never moves another one's checkpoint back.
func (f *feed) checkpointsDoNotGoBack(before, after tenure.Position) {
	by, last := f.writerOf(after), f.writerOf(before)
	if by != nil && by.of != nil && (last == nil || last.of != by.of) {
		isLeftOver := !after.HasSequenceNumber() && by.listedAt <= f.storedAt
		f.p.expectf(numberOf(after) >= numberOf(before) || by.of.w.excuses(limitOffsets, isLeftOver) ||
			f.p.wasLostWithEtcd(f.storedAt) || f.p.wasJustPutBack() || f.p.wasStartedElsewhere(by.listedAt),
			"%v follows %v", after, before)
	}
}
