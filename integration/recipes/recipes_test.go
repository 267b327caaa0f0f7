//go:build integration

package recipes_test

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
)

// This file has the code that docs/go/tenants.md quotes.

// service is one pod's program. Its functions stand for the reader's own code, and each test sets those that it needs.
type service struct {
	poll     func(ctx context.Context, tenant string) error
	settings func(tenant string) (version int, current context.Context)
	work     func(ctx context.Context, p *balancer.Partition, settings int) error
	dial     func(ctx context.Context, device string) (net.Conn, error)
	talk     func(ctx context.Context, conn net.Conn) error
	load     func(ctx context.Context, tenant string) error
	serve    balancer.Handler
	step     func(ctx context.Context, tenant string) (requests int64, err error)

	loading *semaphore.Weighted
	warming atomic.Int64
}

func (s *service) pollTenant(ctx context.Context, p *balancer.Partition) error {
	for {
		if err := s.poll(ctx, p.ID()); err != nil {
			return err
		}

		p.Mark(p.Position()) // shows that the handler is alive, and writes nothing

		select {
		case <-ctx.Done():
			return nil
		case <-time.After(10 * time.Second):
		}
	}
}

func (s *service) pollOnSchedule(ctx context.Context, p *balancer.Partition) error {
	const interval = 5 * time.Minute

	// Each tenant has its own moment in the interval, which is the same on every pod.
	hash := sha256.Sum256([]byte(p.ID()))
	phase := time.Duration(binary.BigEndian.Uint32(hash[:])) * time.Millisecond % interval

	for ctx.Err() == nil {
		due := time.Now().Add(-phase).Truncate(interval).Add(phase) // the latest such moment
		if due.Unix() > p.Position().SequenceNumber() {
			if err := s.poll(p.Owned(), p.ID()); err != nil {
				return err
			}

			p.Mark(tenure.At(due.Unix()))
		}

		select {
		case <-ctx.Done():
		case <-time.After(time.Until(due.Add(interval))):
		}
	}

	return nil
}

func (s *service) followSettings(ctx context.Context, p *balancer.Partition) error {
	for ctx.Err() == nil {
		settings, current := s.settings(p.ID()) // current is a context that the next edit cancels

		version, cancel := context.WithCancel(ctx)
		stop := context.AfterFunc(current, cancel)
		err := s.work(version, p, settings)
		stop()
		cancel()

		if current.Err() == nil {
			return err // It has not ended because of an edit.
		}
	}

	return nil
}

func (s *service) connectDevice(ctx context.Context, p *balancer.Partition) error {
	attempt, cancel := context.WithTimeout(ctx, 30*time.Second)
	conn, err := s.dial(attempt, p.ID())
	cancel()
	if err != nil {
		return fmt.Errorf("%w: %w", errOffline, err)
	}
	defer func() { _ = conn.Close() }()

	return s.talk(ctx, conn)
}

var errOffline = errors.New("the device is offline")

func (s *service) tolerateOffline(ctx context.Context, p *balancer.Partition) error {
	err := s.connectDevice(ctx, p)
	if errors.Is(err, errOffline) {
		return tenure.RetryAfter(2*time.Minute, err)
	}

	return err
}

func (s *service) loadInTurn(ctx context.Context, p *balancer.Partition) error {
	if err := s.loading.Acquire(ctx, 1); err != nil { // a semaphore.Weighted
		return err
	}

	err := s.load(ctx, p.ID())
	s.loading.Release(1)
	if err != nil {
		return err
	}

	return s.serve(ctx, p)
}

func (s *service) warmUp(ctx context.Context, p *balancer.Partition) error {
	s.warming.Add(1) // an atomic.Int64
	err := s.load(ctx, p.ID())
	s.warming.Add(-1)
	if err != nil {
		return err
	}

	return s.serve(ctx, p)
}

// warmMember is a health.Checker. Pass it to probes.Add instead of the member.
type warmMember struct {
	*balancer.Member

	warming *atomic.Int64
}

func (m warmMember) Ready() error {
	if n := m.warming.Load(); n > 0 {
		return fmt.Errorf("%d tenants are warming up", n)
	}

	return m.Member.Ready()
}

func byLoad() *balancer.Options {
	options := &balancer.Options{
		BalanceBy: balancer.ByLoad,
		Lag:       func(context.Context, string, tenure.Position) (int64, error) { return 0, nil },
	}

	return options
}

func (s *service) countWork(ctx context.Context, p *balancer.Partition) error {
	for ctx.Err() == nil {
		requests, err := s.step(ctx, p.ID())
		if err != nil {
			return err
		}

		p.Mark(tenure.At(p.Position().SequenceNumber() + requests))
	}

	return nil
}
