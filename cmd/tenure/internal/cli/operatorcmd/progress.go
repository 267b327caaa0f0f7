package operatorcmd

import (
	"context"
	"slices"
	"time"

	"github.com/tenure-go/tenure/cmd/tenure/internal/cli"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/screen"
)

// This file is how a command that needs many transactions tells how far it has got.

// maxNamedDone is how many of its changes a command names on standard error.
const maxNamedDone = 8

// progress counts the changes of a command.
type progress struct {
	app   *cli.App
	what  string // continues "5 of 100"
	total int

	// alwaysShows prints the count even without a terminal. Other commands do not, because cron mails what they print.
	alwaysShows bool

	done    int
	first   []string // the names of the first changes
	notedAt time.Time
}

// add counts changes. Unless they are the last, it prints the count on a terminal, at most once a second.
func (p *progress) add(names []string) {
	p.done += len(names)
	p.first = append(p.first, names[:min(len(names), maxNamedDone-len(p.first))]...)

	shows := p.app.IsAttended || p.alwaysShows
	if shows && p.done < p.total && time.Since(p.notedAt) >= time.Second {
		p.notedAt = time.Now()
		p.app.Notef("%d of %d %s", p.done, p.total, p.what)
	}
}

// noteStopped says what a command has changed before it failed. That cannot be part of its error, which is not printed
// after a signal.
func (p *progress) noteStopped(ctx context.Context) {
	const next = "The last request may have been applied too. To finish, repeat the command."

	switch {
	case p.done > 0:
		names := inspect.Some(p.first, maxNamedDone)
		if more := p.done - len(p.first); more > 0 {
			names += " and " + screen.Number(more) + " more"
		}

		p.app.Notef("stopped with %d of %d %s: %s. %s", p.done, p.total, p.what, names, next)
	case ctx.Err() != nil:
		p.app.Notef("stopped with 0 of %d %s. %s", p.total, p.what, next)
	}
}

// batchSize is how many controls fit into a transaction with etcd's default limits. So if a batch fails, it is all or
// nothing.
const batchSize = 120

// inBatches changes the controls of names, and returns the names that are done, even with an error. For what, see
// [progress].
func (s *operation) inBatches(what string, names []string, change func(batch []string) error) ([]string, error) {
	if s.flags.timeout == 0 {
		s.stopFollowing()
	}

	p := &progress{app: s.App, what: what, total: len(names)}
	for batch := range slices.Chunk(names, batchSize) {
		if err := change(batch); err != nil {
			p.noteStopped(s.ctx)
			return names[:p.done], err
		}

		p.add(batch)
	}

	return names, nil
}
