package etcdstore

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/integration/testkit/harness"
	"github.com/tenure-go/tenure/internal/record"
	"github.com/tenure-go/tenure/internal/validate"
)

func TestRecordError(t *testing.T) {
	t.Parallel()
	_, _, cause := record.DecodeCheckpoint([]byte(`{"offset":1.5}`))
	err := fmt.Errorf("listing: %w", record.Corrupt(unreadable("/tenure/v1/ns/hub/cg/checkpoint/0", 12), cause))
	require.ErrorIs(t, err, tenure.ErrCorruptRecord)
	require.NotErrorIs(t, err, tenure.ErrInvalidArgument)
	var stored *tenure.RecordError
	require.ErrorAs(t, err, &stored)
	require.Equal(t, "/tenure/v1/ns/hub/cg/checkpoint/0", stored.Key)
	require.Equal(t, "12", stored.ETag)
	require.Equal(t, "offset", stored.Field)
	require.Equal(t, "1.5", stored.Value)
	require.EqualError(t, err, `listing: corrupt record "/tenure/v1/ns/hub/cg/checkpoint/0" at revision 12: `+
		`offset is "1.5": not a 64-bit integer`)
}

func TestRecordError_Messages(t *testing.T) {
	t.Parallel()
	for value, want := range map[string]string{
		`{}`:                   `owner_id: missing`,
		`{"owner_id":7}`:       `owner_id is "7": not a string`,
		`pod-1`:                `not valid JSON: "pod-1"`,
		"{\"owner_id\":\"\xff": `not valid JSON: "{\"owner_id\":\"\xff"`,
	} {
		_, _, cause := record.DecodeOwnership([]byte(value))
		require.EqualError(t, record.Corrupt(unreadable("k", 1), cause), `corrupt record "k" at revision 1: `+want)
	}
	_, _, _, cause := record.Keys{Prefix: record.DefaultPrefix}.Parse("/tenure/v1/ns/hub/cg/member/a%2fb")
	require.EqualError(t, record.Corrupt(unreadable("k", 1), cause),
		`corrupt record "k" at revision 1: key segment is "a%2fb": should be encoded as "a%2Fb"`)
	require.ErrorIs(t, record.Corrupt(unreadable("k", 1), errTest), errTest)
}

var errTest = errors.New("a test's error")

func TestArgumentError(t *testing.T) {
	t.Parallel()
	err := validate.Group(tenure.Group{Stream: "orders", Name: "\xff"}).Err()
	require.ErrorIs(t, err, tenure.ErrInvalidArgument)
	require.NotErrorIs(t, err, tenure.ErrCorruptRecord)
	require.EqualError(t, err, `invalid argument: group.Namespace is "", want a non-empty string`+"\n"+
		`invalid argument: group.Name is "\xff", want valid UTF-8`)
}

// Messages stay short and on one line, whatever was stored.
func TestArgumentError_TruncatesLongValues(t *testing.T) {
	t.Parallel()
	for _, unit := range []string{"a", "\n", "ü", "😀", "\xff", "\x80"} {
		for shift := range 4 {
			value := strings.Repeat("a", shift) + strings.Repeat(unit, 1<<16)
			err := (&tenure.ArgumentError{Field: "f", Value: value, Want: "less"}).Error()
			require.Less(t, len(err), 8*128)
			require.NotContains(t, err, "\n")
			require.True(t, utf8.ValidString(err))
			require.Contains(t, err, fmt.Sprintf("(%d bytes)", len(value)))
			require.NotContains(t, err, `\xf0`, "a character was cut")
			require.NotContains(t, err, `\xc3`, "a character was cut")
		}
	}
}

// TestStore_ReturnsCancellationCause makes each kind of call, except releases, with a canceled context.
func TestStore_ReturnsCancellationCause(t *testing.T) {
	t.Parallel()
	client, group := etcdtest.Start(t).Client(t), harness.Group(t)
	s := startWithKeeper(t, client)
	owned := claimAll(t, s, group, "a", []string{"0"})[0]
	ended, end := context.WithCancelCause(t.Context())
	cause := errors.New("a cause")
	end(cause)
	_, claimed := s.Claim(ended, group, "a", []string{"1"}, nil)
	_, listed := s.ListOwnership(ended, group)
	for call, err := range map[string]error{
		"claim": claimed, "list": listed,
		"checkpoint": owned.Checkpoint(ended, tenure.At(1)), "set": s.SetCheckpoint(ended, atOf(group, "0", 1)),
	} {
		require.ErrorIs(t, err, cause, call)
	}
}

func unreadable(key string, revision int64) *mvccpb.KeyValue {
	return &mvccpb.KeyValue{Key: []byte(key), ModRevision: revision}
}

func TestNew_RejectsReadOnlyUser(t *testing.T) {
	t.Parallel()
	cluster := etcdtest.Start(t)
	etcdtest.EnableAuth(t, cluster.Client(t), "secret", etcdtest.Grant{
		User: "monitor", Prefix: "/tenure/v1/", Permission: clientv3.PermissionType(clientv3.PermRead),
	})
	client := cluster.Client(t, func(cfg *clientv3.Config) { cfg.Username, cfg.Password = "monitor", "secret" })
	_, err := New(harness.Context(t), client, nil)
	require.ErrorIs(t, err, tenure.ErrPermissionDenied)
	require.ErrorContains(t, err, "may not write /tenure/v1/")
}
