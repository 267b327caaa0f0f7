//go:build integration

package integration_test

import (
	"context"
	"math"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure/integration/internal/checker"
	"github.com/tenure-go/tenure/integration/internal/member"
)

// spaceAlarm controls etcd's NOSPACE alarm. A request to raise the alarm that got no response may arrive after a later
// request to clear it, so a goroutine keeps clearing the alarm while it should be off.
type spaceAlarm struct {
	client *clientv3.Client

	mu      sync.Mutex
	enabled bool
	spans   []checker.Interval // when the alarm may have been on
}

// newSpaceAlarm returns an alarm that is off, and keeps it off until it is enabled or the test ends.
func newSpaceAlarm(t *testing.T, client *clientv3.Client) *spaceAlarm {
	t.Helper()
	a, ended := &spaceAlarm{client: client}, make(chan struct{})
	go func() {
		defer close(ended)
		again := time.NewTicker(100 * time.Millisecond)
		defer again.Stop()
		for {
			select {
			case <-again.C:
				_ = a.clear(t.Context()) // It tries again if etcd is down.
			case <-t.Context().Done():
				return
			}
		}
	}()
	t.Cleanup(func() { <-ended })
	return a
}

// enable makes etcd reject requests that need space. If there is no response, this may take effect later or never.
func (a *spaceAlarm) enable(ctx context.Context) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.enabled = true
	a.spans = append(a.spans, checker.Interval{From: member.Now(), To: math.MaxInt64})
	_, err := pb.NewMaintenanceClient(a.client.ActiveConnection()).Alarm(ctx, &pb.AlarmRequest{
		Action: pb.AlarmRequest_ACTIVATE, Alarm: pb.AlarmType_NOSPACE, MemberID: 1,
	})
	return err
}

func (a *spaceAlarm) disable(t *testing.T) {
	t.Helper()
	a.mu.Lock()
	a.enabled = false
	a.mu.Unlock()
	require.Eventually(t, func() bool { return a.clear(t.Context()) == nil }, awaitTimeout, pollInterval)
}

// clear clears the alarm unless it is enabled.
func (a *spaceAlarm) clear(ctx context.Context) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.enabled || len(a.spans) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	was, err := a.client.AlarmDisarm(ctx, &clientv3.AlarmMember{MemberID: 1, Alarm: pb.AlarmType_NOSPACE})
	if last := &a.spans[len(a.spans)-1]; err == nil && (len(was.Alarms) > 0 || last.To == math.MaxInt64) {
		last.To = member.Now()
	}
	return err
}

// intervals returns when the alarm may have been on.
func (a *spaceAlarm) intervals() []checker.Interval {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Clone(a.spans)
}
