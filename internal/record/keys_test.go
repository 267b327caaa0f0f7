package record

import (
	"strconv"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/testkit/vectors"
	"github.com/tenure-go/tenure/internal/validate"
)

func TestKeys_Prefix(t *testing.T) {
	t.Parallel()
	for given, want := range map[string]string{
		"":              "/tenure/v1",
		"/tenure/v1":    "/tenure/v1",
		"/tenure/v1///": "/tenure/v1",
		"tenure":        "tenure",
		"/two words/ü":  "/two words/ü",
		" /tenure/v1\n": "/tenure/v1",
	} {
		k, err := NewKeys(given)
		require.NoError(t, err, given)
		require.Equal(t, want, k.Prefix, given)
	}
	for _, given := range []string{"/", "//", "/\xff", " ", `"/tenure/v1"`, "'/tenure/v1'\n"} {
		_, err := NewKeys(given)
		require.ErrorIs(t, err, tenure.ErrInvalidArgument, given)
		var argument *tenure.ArgumentError
		require.ErrorAs(t, err, &argument, given)
		require.Equal(t, "Options.Prefix", argument.Field)
		require.Equal(t, given, argument.Value)
	}
}

func TestKeys_ParseDistinguishesUnknownKind(t *testing.T) {
	t.Parallel()
	k := Keys{Prefix: DefaultPrefix}
	_, _, _, err := k.Parse("/tenure/v1/ns/hub/cg/lock/0/1")
	require.ErrorIs(t, err, ErrUnknownKind)
	_, _, _, err = k.Parse("/tenure/v1/ns/hub/cg/report/weather/0")
	require.ErrorIs(t, err, ErrUnknownKind)
	_, _, _, err = k.Parse("/tenure/v1/ns/hub/cg/ownership/0/1")
	require.Error(t, err)
	require.NotErrorIs(t, err, ErrUnknownKind)
}

// anyName draws a valid name: non-empty UTF-8, biased toward characters that are special in keys.
func anyName() *rapid.Generator[string] {
	return rapid.OneOf(
		rapid.StringN(1, 12, -1),
		rapid.StringOfN(rapid.SampledFrom([]rune("/%.ab2F")), 1, 6, -1),
		rapid.SampledFrom([]string{"checkpoint", "control", "member", "ownership", "reserved", "local"}),
	)
}

func anyGroup(t *rapid.T, label string) tenure.Group {
	return tenure.Group{
		Namespace: anyName().Draw(t, label+" namespace"),
		Stream:    anyName().Draw(t, label+" hub"),
		Name:      anyName().Draw(t, label+" group"),
	}
}

// A range over one group's prefix sees that group's keys and no other's, whatever the names are.
func TestKeys_GroupRangesAreDisjoint(t *testing.T) {
	t.Parallel()
	k := Keys{Prefix: DefaultPrefix}
	rapid.Check(t, func(t *rapid.T) {
		a, b := anyGroup(t, "a"), anyGroup(t, "b")
		switch rapid.IntRange(0, 3).Draw(t, "nearness") {
		case 0:
			b = a
		case 1:
			b = a
			b.Name += "/" + anyName().Draw(t, "tail")
		case 2:
			b = a
			b.Name += anyName().Draw(t, "tail")
		}
		kd := rapid.SampledFrom([]Kind{KindCheckpoint, KindMember, KindOwnership, KindGrace}).Draw(t, "kind")
		key := k.Key(b, kd, anyName().Draw(t, "name"))
		require.Equal(t, a == b, strings.HasPrefix(key, k.Group(a)))
	})
}

// Planning reads one range from control/ to the end of the group, which must hold no checkpoint.
func TestKeys_CheckpointsSortBeforePlanningRange(t *testing.T) {
	t.Parallel()
	k := Keys{Prefix: DefaultPrefix}
	rapid.Check(t, func(t *rapid.T) {
		g := anyGroup(t, "group")
		from := k.Group(g) + string(KindControl) + "/"
		require.Less(t, k.Key(g, KindCheckpoint, anyName().Draw(t, "partition")), from)
		for _, kd := range []Kind{KindMember, KindOwnership, KindGrace} {
			require.Greater(t, k.Key(g, kd, anyName().Draw(t, "name")), from)
		}
	})
}

func FuzzKeyRoundTrip(f *testing.F) {
	for _, v := range vectors.Read(f).Groups {
		f.Add(v.Namespace, v.EventHub, v.ConsumerGroup, v.EventHub)
	}
	f.Add("a", "b", "c/ownership", "0")
	f.Fuzz(func(t *testing.T, namespace, hub, group, name string) {
		g := tenure.Group{Namespace: namespace, Stream: hub, Name: group}
		if validate.Group(g).Err() != nil || name == "" || !utf8.ValidString(name) {
			return
		}
		k := Keys{Prefix: DefaultPrefix}
		for _, kd := range []Kind{KindCheckpoint, KindMember, KindOwnership, KindGrace, KindFailure, KindLag} {
			parsed, parsedKind, parsedName, err := k.Parse(k.Key(g, kd, name))
			require.NoError(t, err)
			require.Equal(t, g, parsed)
			require.Equal(t, kd, parsedKind)
			require.Equal(t, name, parsedName)
		}
		parsed, err := tenure.ParseGroup(g.String())
		require.NoError(t, err)
		require.Equal(t, g, parsed)
	})
}

func FuzzParseKey(f *testing.F) {
	all := vectors.Read(f)
	for _, v := range all.Keys {
		f.Add(v.Key)
	}
	for _, v := range all.BadKeys {
		f.Add(v.Key)
	}
	f.Fuzz(func(t *testing.T, key string) {
		k := Keys{Prefix: DefaultPrefix}
		if g, kd, name, err := k.Parse(key); err == nil {
			require.Equal(t, key, k.Key(g, kd, name))
			require.NoError(t, validate.Group(g).Err())
		}
	})
}

func BenchmarkKey(b *testing.B) {
	k := Keys{Prefix: DefaultPrefix}
	b.ReportAllocs()
	for b.Loop() {
		k.Key(orders, KindCheckpoint, "17")
	}
}

func BenchmarkParseKey(b *testing.B) {
	k := Keys{Prefix: DefaultPrefix}
	key := k.Key(orders, KindCheckpoint, "17")
	b.ReportAllocs()
	for b.Loop() {
		if _, _, _, err := k.Parse(key); err != nil {
			b.Fatal(err)
		}
	}
}

// An ETag round-trips, and no other string parses as one.
func FuzzETag(f *testing.F) {
	for _, seed := range []string{
		"", "0", "1", "01", "+1", "-1", "9223372036854775807", "9223372036854775808", "1e3", "１",
	} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, etag string) {
		revision, ok := ParseETag(etag)
		switch {
		case etag == "":
			require.True(t, ok)
			require.Zero(t, revision)
		case ok:
			require.Positive(t, revision)
			require.Equal(t, etag, FormatETag(revision))
		default:
			n, err := strconv.ParseInt(etag, 10, 64)
			require.True(t, err != nil || n < 1 || strconv.FormatInt(n, 10) != etag)
		}
	})
}

func TestVectors_Keys(t *testing.T) {
	t.Parallel()
	all := vectors.Read(t)
	k, err := NewKeys(all.Prefix)
	require.NoError(t, err)

	require.NotEmpty(t, all.Groups)
	for _, v := range all.Groups {
		g := tenure.Group{Namespace: v.Namespace, Stream: v.EventHub, Name: v.ConsumerGroup}
		require.Equal(t, v.Keys, k.Group(g), v.About)
		require.Equal(t, v.Text, g.String(), v.About)
		parsed, err := tenure.ParseGroup(v.Text)
		require.NoError(t, err, v.About)
		require.Equal(t, g, parsed, v.About)
	}

	require.NotEmpty(t, all.Keys)
	for _, v := range all.Keys {
		g, err := tenure.ParseGroup(v.Group)
		require.NoError(t, err, v.Key)
		require.Equal(t, v.Key, k.Key(g, Kind(v.Kind), v.Name))
		parsed, kd, name, err := k.Parse(v.Key)
		require.NoError(t, err, v.Key)
		require.Equal(t, g, parsed, v.Key)
		require.Equal(t, Kind(v.Kind), kd, v.Key)
		require.Equal(t, v.Name, name, v.Key)
	}

	require.NotEmpty(t, all.BadKeys)
	for _, v := range all.BadKeys {
		g, kd, name, err := k.Parse(v.Key)
		require.Error(t, err, "%s: %s", v.Why, v.Key)
		require.Zero(t, g, v.Key)
		require.Empty(t, kd, v.Key)
		require.Empty(t, name, v.Key)
	}

	require.NotEmpty(t, all.Folded)
	for _, v := range all.Folded {
		folded := FoldGroup(tenure.Group{Namespace: v.Name, Stream: v.Name, Name: v.Name})
		require.Equal(t, tenure.Group{Namespace: v.Folded, Stream: v.Folded, Name: v.Folded},
			folded)
		require.Equal(t, folded, FoldGroup(folded))
	}
}
