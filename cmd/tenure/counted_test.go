package main

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/balancer/consumer"
	"github.com/tenure-go/tenure/internal/testkit/etcdtest"
)

// mailbox is the group mail/send, whose source has only cursors and IDs. A page has three mails, and its cursor is the
// last of them. The handler fails on mails whose ID ends with "!".
type mailbox struct {
	*fleet

	mu    sync.Mutex
	mails []string
	sent  []string
}

func openMailbox(t *testing.T, mails ...string) *mailbox {
	t.Helper()
	m := &mailbox{fleet: newFleet(t, 1), mails: mails}

	stream := consumer.PollCursor(tenure.NewGroup("mail", "send"), balancer.Fixed("0"), 50*time.Millisecond, m.fetch)
	c, err := consumer.New(etcdtest.NewClient(t, strings.Split(m.endpoints, ",")), stream, consumer.Each(m.send),
		&consumer.Options{Options: balancer.Options{Logger: zap.NewNop()}, RetryDelay: 50 * time.Millisecond})
	require.NoError(t, err)

	ended := make(chan error, 1)
	go func() { ended <- c.Run(t.Context()) }()
	t.Cleanup(func() { require.NoError(t, <-ended) })
	return m
}

func (m *mailbox) fetch(_ context.Context, _ string, after tenure.Position) (page consumer.Page[string], _ error) {
	m.mu.Lock()
	defer m.mu.Unlock()

	for _, id := range m.mails {
		if id > after.Offset() && len(page.Events) < 3 {
			page.Events = append(page.Events, consumer.Event[string]{ID: id})
			page.End = tenure.AtOffset(id)
		}
	}
	return page, nil
}

func (m *mailbox) send(_ context.Context, e consumer.Event[string]) error {
	if strings.HasSuffix(e.ID, "!") {
		return errors.New("bounced")
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	m.sent = append(m.sent, e.ID)
	return nil
}

func (m *mailbox) remove(id string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.mails = slices.DeleteFunc(m.mails, func(mail string) bool { return mail == id })
}

// awaitSent waits for as many mails as want has, and requires that they are those.
func (m *mailbox) awaitSent(want ...string) {
	m.t.Helper()

	var sent []string
	require.Eventually(m.t, func() bool {
		m.mu.Lock()
		defer m.mu.Unlock()
		sent = slices.Clone(m.sent)
		return len(sent) >= len(want)
	}, time.Minute, 10*time.Millisecond)

	require.Equal(m.t, want, sent)
}

func (m *mailbox) awaitBlockedAt(event string) {
	m.t.Helper()
	require.Eventually(m.t, func() bool {
		return strings.Contains(m.operate("partition show mail/send 0").stdout, "at event "+event)
	}, time.Minute, 50*time.Millisecond)
}

// The first event fails before there is any cursor, and the other one in the middle of the second page.
func TestEventSkip_KeepsCursor(t *testing.T) {
	t.Parallel()
	m := openMailbox(t, "a!", "b", "c", "d", "e!", "f")

	m.awaitBlockedAt("0")
	m.operate("event skip mail/send 0 0").require(t, exitOK)

	m.awaitBlockedAt("4")
	require.Contains(t, m.operate("partition show mail/send 0").stdout, "Its checkpoint is 1 event after the offset c.")
	require.Regexp(t, `(?m)^0 +3 +c \+1 `, m.operate("checkpoint list mail/send").stdout)
	m.operate("event skip mail/send 0 4").require(t, exitOK)

	m.awaitSent("b", "c", "d", "f")
	require.Regexp(t, `(?m)^0 +0 +earliest \+1 .*\n0 +4 +c \+2 `, m.operate("event list mail/send").stdout)
	require.Contains(t, m.operate("event list mail/send -o json").stdout, `"offset": "c"`)
}

// The operator deletes the bad mail at the source and also skips it. By then, its number would belong to the next mail.
func TestEventSkip_DeletedEventLosesNoOther(t *testing.T) {
	t.Parallel()
	m := openMailbox(t, "a", "b", "c", "d!", "e")

	m.awaitBlockedAt("3")
	m.remove("d!")
	m.operate("event skip mail/send 0 3").require(t, exitOK)

	m.awaitSent("a", "b", "c", "e")
}

func TestCheckpointReset_ContinuesCount(t *testing.T) {
	t.Parallel()
	m := openMailbox(t, "a", "b!", "c")
	m.awaitBlockedAt("1")

	m.operate("checkpoint reset mail/send 0 --to sequence:1 --force").
		require(t, exitUsage, "has only cursors", "--to offset:CURSOR")

	r := m.operate("checkpoint reset mail/send 0 --to earliest --force")
	r.require(t, exitOK)
	require.Contains(t, r.stdout, "partition 0 was at earliest +1\n")
	m.awaitBlockedAt("2")

	m.operate("checkpoint reset mail/send 0 --to offset:b! --force").require(t, exitOK)
	m.awaitSent("a", "a", "c")
}
