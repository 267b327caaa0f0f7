package session

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// A cursor gets each key once, and etcd counts each only a few times, whatever the keys look like.
func TestCursor_NarrowsLongRanges(t *testing.T) {
	t.Parallel()

	const size, pages = 100, 500
	random := rand.New(rand.NewPCG(1, 2))

	for name, nameOf := range map[string]func(i int) string{
		"hexadecimal": func(int) string { return fmt.Sprintf("%016x", random.Uint64()) },
		"numbers":     func(i int) string { return fmt.Sprintf("tenant-%d", i) },
		"padded":      func(i int) string { return fmt.Sprintf("%c/tenant-%012d", 'a'+i%2*20, i) },
		"bytes":       func(i int) string { return string([]byte{0xff, byte((255 - i>>8) & 0xff), byte(i & 0xff)}) },
	} {
		var keys []string
		for i := range size * pages {
			keys = append(keys, "/group/"+nameOf(i))
		}

		slices.Sort(keys)

		var listed []string
		var counted, requests int

		c := cursor{from: "/group/", to: "/group0", size: size}
		for hasMore := true; hasMore; requests++ {
			from, _ := slices.BinarySearch(keys, c.from)
			to, _ := slices.BinarySearch(keys, c.end())
			counted += to - from

			page := &clientv3.GetResponse{Count: int64(to - from), More: to-from > size}
			for _, key := range keys[from:min(to, from+size)] {
				page.Kvs = append(page.Kvs, &mvccpb.KeyValue{Key: []byte(key)})
				listed = append(listed, key)
			}

			hasMore = c.advance(page)
		}

		require.True(t, slices.Equal(keys, listed), name)
		require.Less(t, requests, 3*pages, name)

		// With whole ranges, it would be 250 times.
		require.Less(t, counted/len(keys), maxPagesPerRange, name)
		t.Log(name, requests, counted/len(keys))
	}
}
