// Package vectors reads docs/wire-format-vectors.json, the test vectors that implementations in all languages share.
//
// It is for Tenure's own tests, and is not a supported API.
package vectors

import (
	"encoding/json"
	"os"
	"path/filepath"
	"runtime"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
)

// Vectors is the content of the file.
type Vectors struct {
	Prefix string
	Groups []struct {
		About         string
		Namespace     string `json:"fully_qualified_namespace"`
		EventHub      string `json:"eventhub_name"`
		ConsumerGroup string `json:"consumer_group"`
		Text, Keys    string
	}
	Keys           []struct{ Group, Kind, Name, Key string }
	BadKeys        []struct{ Why, Key string } `json:"bad_keys"`
	Folded         []struct{ Name, Folded string }
	Ownerships     []Example[Ownership]
	BadOwnerships  []BadExample `json:"bad_ownerships"`
	Checkpoints    []Example[Checkpoint]
	BadCheckpoints []BadExample `json:"bad_checkpoints"`
	Failures       []Example[Failure]
	BadFailures    []BadExample `json:"bad_failures"`
	Members        []Example[MemberRecord]
	BadMembers     []BadExample        `json:"bad_members"`
	Lists          []Example[[]string] `json:"partition_lists"`
	BadLists       []BadExample        `json:"bad_partition_lists"`
	Controls       []struct {
		Example[Control]

		Name string
	}
	BadControls []struct {
		BadExample

		Name string
	} `json:"bad_controls"`
}

// Example is an encoded record with its content.
type Example[R any] struct {
	About, Value string
	Canonical    bool // Implementations must encode the record exactly like this.
	Record       R
}

// BadExample is a value that implementations must reject because of one field.
type BadExample struct{ Why, Value, Field string }

// Ownership is the content of an ownership record.
type Ownership struct {
	OwnerID          string    `json:"owner_id"`
	LastModifiedTime time.Time `json:"last_modified_time"`
	ClaimID          string    `json:"claim_id"`
	PreviousOwner    string    `json:"previous_owner"`
	Reason           string    `json:"reason"`
	Since            time.Time `json:"since"`
	Processor        bool      `json:"processor"`
	Address          string    `json:"address"`
}

// Checkpoint is the content of a checkpoint record.
type Checkpoint struct {
	SequenceNumber   *string   `json:"sequence_number"`
	Offset           *string   `json:"offset"`
	OwnerID          string    `json:"owner_id"`
	LastModifiedTime time.Time `json:"last_modified_time"`
	WriteID          string    `json:"write_id"`
	Stream           string    `json:"stream"`
	Finished         bool      `json:"finished"`
	Ahead            string    `json:"ahead"`
	Ledger           string    `json:"ledger"`
	Retries          string    `json:"retries"`
	Skips            int       `json:"skips"`
	Blocked          bool      `json:"blocked"`
	Forget           string    `json:"forget"`
	Reset            bool      `json:"reset"`
	Arrivals         *int64    `json:"arrivals"`
}

// MemberRecord is the content of a member record.
type MemberRecord struct {
	OwnerID    string    `json:"owner_id"`
	Instance   string    `json:"instance"`
	Weight     int       `json:"weight"`
	Capacity   int       `json:"capacity"`
	StartedAt  time.Time `json:"started_at"`
	Leaving    bool      `json:"leaving"`
	Health     string    `json:"health"`
	CheckError string    `json:"check_error"`
	Command    string    `json:"command"`
	Lacks      []string  `json:"lacks"`
	Overdue    []string  `json:"overdue"`
	Lock       string    `json:"lock"`
	Replaced   string    `json:"replaced"`
	Process    string    `json:"process"`

	Host           string `json:"host"`
	ProcessID      int    `json:"process_id"`
	Program        string `json:"program"`
	TenureVersion  string `json:"tenure_version"`
	ProgramVersion string `json:"program_version"`
}

// Control is the content of a control record.
type Control struct {
	OwnerID   string    `json:"owner_id"`
	Reason    string    `json:"reason"`
	Failed    bool      `json:"failed"`
	Lost      bool      `json:"lost"`
	Survived  string    `json:"survived"`
	Error     string    `json:"error"`
	SetBy     string    `json:"set_by"`
	SetAt     time.Time `json:"set_at"`
	ExpiresAt time.Time `json:"expires_at"`
}

// Failure is the content of a failure record.
type Failure struct {
	OwnerID string `json:"owner_id"`
	Error   string
	Count   int
	Since   time.Time
}

// Read reads the vectors.
func Read(tb testing.TB) (v Vectors) {
	tb.Helper()
	_, file, _, _ := runtime.Caller(0)
	text, err := os.ReadFile(filepath.Join(filepath.Dir(file), "../../../docs/wire-format-vectors.json"))
	require.NoError(tb, err)
	require.NoError(tb, json.Unmarshal(text, &v))
	return v
}

// RequireValues checks that each value decodes to its record, and that canonical records encode to their values.
func RequireValues[V, R any](
	t *testing.T, vectors []Example[V], decode func([]byte) (R, error), encode func(R) []byte, convert func(V) R,
) {
	t.Helper()
	require.NotEmpty(t, vectors)
	for _, v := range vectors {
		want := convert(v.Record)
		got, err := decode([]byte(v.Value))
		require.NoError(t, err, v.About)
		require.Empty(t, cmp.Diff(want, got), v.About)
		if v.Canonical {
			require.Equal(t, v.Value, string(encode(want)), v.About)
		}
		got, err = decode(encode(want))
		require.NoError(t, err, v.About)
		require.Empty(t, cmp.Diff(want, got), v.About)
	}
}

// RequireBadValues checks that decode rejects each value and names the invalid field.
func RequireBadValues[R any](t *testing.T, vectors []BadExample, decode func([]byte) (R, error)) {
	t.Helper()
	require.NotEmpty(t, vectors)
	for _, v := range vectors {
		got, err := decode([]byte(v.Value))
		RequireError(t, v, err)
		require.Zero(t, got, v.Why)
	}
}

// RequireError checks that err names the invalid field.
func RequireError(tb testing.TB, v BadExample, err error) {
	tb.Helper()
	var field *tenure.RecordError
	require.ErrorAs(tb, err, &field, "%s: %s", v.Why, v.Value)
	require.Equal(tb, v.Field, field.Field, "%s: %s: %v", v.Why, v.Value, err)
}
