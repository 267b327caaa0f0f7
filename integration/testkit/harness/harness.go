// Package harness provides helpers for store tests.
//
// It is for Tenure's own tests, and is not a supported API.
package harness

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/lease"
)

// Timeout bounds each wait in a test. It is much longer than any wait should take.
const Timeout = 60 * time.Second

// LastingTTL outlasts a stall of a busy machine. A consumer that loses its lease rightly repeats the events after its
// checkpoint, which would fail a test that expects each event once.
const LastingTTL = time.Minute

// Context returns a context that is canceled after [Timeout] or when the test ends.
func Context(t *testing.T) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), Timeout)
	t.Cleanup(cancel)
	return ctx
}

// Group returns a group that only this test uses. Its names are in lower case, as a checkpoint store would fold them.
func Group(t *testing.T) tenure.Group {
	t.Helper()
	return tenure.Group{Namespace: "ns", Stream: strings.ToLower(testkit.UniqueName(t)), Name: "group"}
}

// Partitions returns the ids 0 to n-1.
func Partitions(n int) []string {
	ids := make([]string, n)
	for i := range ids {
		ids[i] = strconv.Itoa(i)
	}
	return ids
}

// NumbersBelow returns the sequence numbers of a partition's first n events.
func NumbersBelow(n int) []int64 {
	numbers := make([]int64, n)
	for i := range numbers {
		numbers[i] = int64(i)
	}
	return numbers
}

// Claims returns claims of an owner for partitions.
func Claims(group tenure.Group, owner string, ids []string) []tenure.Ownership {
	claims := make([]tenure.Ownership, len(ids))
	for i, id := range ids {
		claims[i] = tenure.Ownership{Group: group, PartitionID: id, OwnerID: owner}
	}
	return claims
}

// StartKeeper starts a keeper, and closes it when the test ends.
func StartKeeper(t *testing.T, client *clientv3.Client, ttl time.Duration) *lease.Keeper {
	t.Helper()
	keeper, err := lease.NewKeeper(Context(t), client, &lease.Options{TTL: ttl})
	require.NoError(t, err)
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), Timeout)
		defer cancel()
		require.NoError(t, keeper.Close(ctx))
	})
	return keeper
}

// Random returns a random generator and prints its seed. TENURE_SEED sets the seed.
func Random(t *testing.T) *rand.Rand {
	t.Helper()
	var seed uint64
	if text := os.Getenv("TENURE_SEED"); text != "" {
		var err error
		seed, err = strconv.ParseUint(text, 10, 64)
		require.NoError(t, err, "TENURE_SEED")
	}
	if seed == 0 {
		seed = rand.Uint64()
	}
	fmt.Printf("%s: seed %d\n", t.Name(), seed)
	return rand.New(rand.NewPCG(seed, 0))
}
