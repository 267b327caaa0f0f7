//go:build integration

package clients

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"os"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/testkit"
	"github.com/tenure-go/tenure/internal/testkit/storetest"
)

// bridge is a program in another language that exposes that language's stores to the tests.
type bridge struct {
	ended chan struct{}

	writing sync.Mutex
	stdin   *json.Encoder

	mu      sync.Mutex
	stores  int
	calls   int
	waiting map[int]chan response
	now     time.Time // time of the latest returned record
}

type response struct {
	ID     int            `json:"id"`
	Result []bridgeRecord `json:"result"`
	Error  *struct {
		Code    string `json:"code"`
		Message string `json:"message"`
	} `json:"error"`
}

// bridgeRecord is an ownership or a checkpoint, with Python's names for the fields.
type bridgeRecord struct {
	Namespace      string  `json:"fully_qualified_namespace"`
	EventHub       string  `json:"eventhub_name"`
	ConsumerGroup  string  `json:"consumer_group"`
	PartitionID    string  `json:"partition_id"`
	OwnerID        *string `json:"owner_id,omitempty"`
	ETag           string  `json:"etag,omitempty"`
	LastModified   float64 `json:"last_modified_time,omitempty"`
	SequenceNumber *string `json:"sequence_number,omitempty"`
	Offset         *string `json:"offset,omitempty"`
}

func startBridge(t *testing.T, tenure, program string, arguments ...string) *bridge {
	t.Helper()
	cmd := testkit.Command(program, arguments...)
	cmd.Env = append(os.Environ(), "TENURE_COMMAND="+tenure)
	cmd.Stderr = t.Output()
	stdin, err := cmd.StdinPipe()
	require.NoError(t, err)
	stdout, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	b := &bridge{ended: make(chan struct{}), stdin: json.NewEncoder(stdin), waiting: make(map[int]chan response)}
	var reading sync.WaitGroup
	reading.Go(func() {
		defer close(b.ended)
		lines := bufio.NewScanner(stdout)
		lines.Buffer(nil, 1<<24)
		for lines.Scan() {
			var a response
			if err := json.Unmarshal(lines.Bytes(), &a); err != nil {
				t.Errorf("the bridge printed %s: %v", lines.Text(), err)
				continue
			}
			b.mu.Lock()
			waiting := b.waiting[a.ID]
			delete(b.waiting, a.ID)
			b.mu.Unlock()
			waiting <- a
		}
	})
	t.Cleanup(func() {
		_ = stdin.Close() // This stops the program, and with it its stores' services.
		reading.Wait()
		require.NoError(t, cmd.Wait())
	})
	return b
}

// bridgeStore is a store in the bridge.
type bridgeStore struct {
	*bridge

	id int
}

var _ storetest.CheckpointStore = (*bridgeStore)(nil)

// open opens a store with its package's options.
func (b *bridge) open(t *testing.T, options map[string]any) *bridgeStore {
	t.Helper()
	b.mu.Lock()
	b.stores++
	s := &bridgeStore{b, b.stores}
	b.mu.Unlock()
	_, err := s.call(t.Context(), "open", options)
	require.NoError(t, err)
	t.Cleanup(func() {
		_, err := s.call(context.WithoutCancel(t.Context()), "close", nil)
		require.NoError(t, err)
	})
	return s
}

func (s *bridgeStore) call(ctx context.Context, method string, argument any) ([]bridgeRecord, error) {
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	responses := make(chan response, 1)
	s.mu.Lock()
	s.calls++
	id := s.calls
	s.waiting[id] = responses
	s.mu.Unlock()
	s.writing.Lock()
	err := s.stdin.Encode(map[string]any{"id": id, "store": s.id, "method": method, "argument": argument})
	s.writing.Unlock()
	if err != nil {
		return nil, err
	}
	select {
	case a := <-responses:
		if a.Error == nil {
			return a.Result, nil
		}
		return nil, storeError(a.Error.Code, a.Error.Message)
	case <-s.ended:
		return nil, errors.New("the bridge has exited")
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
}

// storeError returns the store's error for an error code of the protocol.
func storeError(code, message string) error {
	sentinel := map[string]error{
		"ownership_lost":      tenure.ErrOwnershipLost,
		"checkpoint_conflict": tenure.ErrCheckpointConflict,
		"invalid_params":      &tenure.ArgumentError{}, // The message names the argument.
		"outcome_unknown":     tenure.ErrOutcomeUnknown,
	}[code]
	if sentinel == nil {
		return errors.New(code + ": " + message)
	}
	return fmt.Errorf("%w: %s", sentinel, message)
}

func (s *bridgeStore) ClaimOwnership(ctx context.Context, ownerships []tenure.Ownership) ([]tenure.Ownership, error) {
	claims := make([]bridgeRecord, len(ownerships))
	for i, o := range ownerships {
		claims[i] = recordOf(o.Group, o.PartitionID)
		claims[i].OwnerID, claims[i].ETag = &o.OwnerID, o.ETag
	}
	won, err := s.call(ctx, "claim_ownership", claims)
	if errors.Is(err, tenure.ErrInvalidArgument) && len(claims) == 1 {
		err = fmt.Errorf("ownerships[0]: %w", err) // The packages do not report which claim is too long.
	}
	return s.ownerships(won), err
}

func (s *bridgeStore) ListOwnership(ctx context.Context, g tenure.Group) ([]tenure.Ownership, error) {
	listed, err := s.call(ctx, "list_ownership", []string{g.Namespace, g.Stream, g.Name})
	return s.ownerships(listed), err
}

func (s *bridgeStore) ownerships(records []bridgeRecord) []tenure.Ownership {
	s.mu.Lock()
	defer s.mu.Unlock()
	ownerships := make([]tenure.Ownership, len(records))
	for i, r := range records {
		seconds, fraction := math.Modf(r.LastModified)
		at := time.Unix(int64(seconds), int64(fraction*1e9)).UTC()
		if !at.After(s.now) && s.now.Sub(at) < 2*time.Millisecond {
			at = s.now.Add(time.Nanosecond) // JavaScript's times are in milliseconds, so several claims may have the same one.
		}
		s.now = at
		ownerships[i] = tenure.Ownership{
			Group: r.group(), PartitionID: r.PartitionID, OwnerID: *r.OwnerID, ETag: r.ETag, LastModifiedTime: at,
		}
	}
	return ownerships
}

func (s *bridgeStore) ListCheckpoints(ctx context.Context, g tenure.Group) ([]tenure.Checkpoint, error) {
	listed, err := s.call(ctx, "list_checkpoints", []string{g.Namespace, g.Stream, g.Name})
	checkpoints := make([]tenure.Checkpoint, len(listed))
	for i, r := range listed {
		checkpoints[i] = record.WithNullable(tenure.Checkpoint{Group: r.group(), PartitionID: r.PartitionID}, nil, r.Offset)
		if r.SequenceNumber == nil {
			continue
		}
		n, err := strconv.ParseInt(*r.SequenceNumber, 10, 64)
		if err != nil {
			return nil, err
		}
		checkpoints[i] = record.WithNullable(checkpoints[i], &n, record.NullableOffset(checkpoints[i]))
	}
	return checkpoints, err
}

func (s *bridgeStore) UpdateCheckpoint(ctx context.Context, c tenure.Checkpoint) error {
	r := recordOf(c.Group, c.PartitionID)
	r.Offset = record.NullableOffset(c)
	if c.Position.HasSequenceNumber() {
		r.SequenceNumber = new(strconv.FormatInt(c.Position.SequenceNumber(), 10))
	}
	_, err := s.call(ctx, "update_checkpoint", r)
	return err
}

func recordOf(g tenure.Group, partition string) bridgeRecord {
	return bridgeRecord{
		Namespace: g.Namespace, EventHub: g.Stream, ConsumerGroup: g.Name,
		PartitionID: partition,
	}
}

func (r bridgeRecord) group() tenure.Group {
	return tenure.Group{Namespace: r.Namespace, Stream: r.EventHub, Name: r.ConsumerGroup}
}
