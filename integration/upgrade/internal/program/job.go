package program

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer/exactlyonce"
	"github.com/tenure-go/tenure/consumer/job"
)

const (
	// Steps is the number of steps in each part.
	Steps = 3

	// Capacity is the number of parts that a process works on at a time.
	Capacity = 4
)

// The steps at which a faulty job fails.
var (
	FailedStep  = Item{Part(0), 0} // permanently, so the part has no checkpoint
	FailingStep = Item{Part(1), 1} // with an ordinary error
)

// Part returns the ID of the nth part.
func Part(n int) string { return fmt.Sprintf("part-%03d", n) }

type cursor struct {
	Step int64 `json:"step"`
}

// runJob runs a job until it ends.
func (p *program) runJob(ctx context.Context) error {
	// A shutdown does not cancel the context of a step, so the gate needs that of the process.
	handler := job.Steps(func(_ context.Context, part job.Part, c *cursor) (bool, error) { return p.step(ctx, part, c) })

	if p.postgres != "" {
		db, err := p.openDatabase(ctx)
		if err != nil {
			return err
		}

		handler = exactlyonce.Steps(db, "invoice",
			func(call context.Context, tx pgx.Tx, part job.Part, c *cursor) (bool, error) {
				if err := p.insertEffect(call, tx, Item{part.ID, c.Step}); err != nil {
					return false, err
				}

				return p.step(ctx, part, c)
			})
	}

	parts := make([]string, p.count)
	for n := range parts {
		parts[n] = Part(n)
	}

	options := job.Options{Options: p.options(), MaxAttempts: 1000, RetryDelay: 200 * time.Millisecond}
	options.Capacity = Capacity

	j, err := job.New(p.etcd, p.group, balancer.Fixed(parts...), handler, &options)
	if err != nil {
		return err
	}

	return j.Run(ctx)
}

func (p *program) step(ctx context.Context, part job.Part, c *cursor) (done bool, _ error) {
	if err := faultOfStep(Item{part.ID, c.Step}); err != nil && p.isFaulty {
		p.say(Fails, part.ID, c.Step, part.Attempt)
		return false, err
	}

	if c.Step > 0 && !p.isOpenFor(part) {
		p.say(Waits, part.ID, c.Step, part.Attempt)
		if err := p.awaitGate(ctx, part); err != nil {
			return false, tenure.Transient(err)
		}
	}

	p.say(Handles, part.ID, c.Step, part.Attempt)
	c.Step++

	return c.Step == Steps, nil
}

func faultOfStep(step Item) error {
	switch step {
	case FailedStep:
		return tenure.Permanent(errors.New("no bank account"))
	case FailingStep:
		return errors.New("the printer is jammed")
	default:
		return nil
	}
}

func (p *program) awaitGate(ctx context.Context, part job.Part) error {
	for poll := time.Tick(20 * time.Millisecond); !p.isOpenFor(part); {
		select {
		case <-poll:
		case <-ctx.Done():
			return ctx.Err()
		}
	}

	return nil
}

// isOpenFor reports whether a part may go beyond its first step. The gate is closed while its file is missing.
func (p *program) isOpenFor(part job.Part) bool {
	if p.gate == "" {
		return true
	}

	text, _ := os.ReadFile(p.gate)
	open, _ := strconv.Atoi(string(text))

	return part.ID < Part(open)
}
