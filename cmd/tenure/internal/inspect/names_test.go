package inspect

import (
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/lists"
	"github.com/tenure-go/tenure/internal/groups"
)

func ownedBy(ids ...string) *groups.Snapshot {
	s := &groups.Snapshot{}
	for i, id := range ids {
		s.Ownerships.Put(strconv.Itoa(i), tenure.Ownership{OwnerID: id})
	}
	return s
}

func TestNames_DropCommonPrefix(t *testing.T) {
	t.Parallel()
	for ids, want := range map[string]string{
		"billing-0 billing-1":                                   "billing-0 billing-1",
		"billing-7d9f8b6c54-x2k4p billing-7d9f8b6c54-x9zzq":     "…x2k4p …x9zzq",
		"billing-7d9f8b6c54-x2k4p billing-5c6b7d8f9-x2k4p":      "…7d9f8b6c54-x2k4p …5c6b7d8f9-x2k4p",
		"billing-consumer-7d9f8b6c54-x2k4p":                     "…7d9f8b6c54-x2k4p",
		"billing-worker-9 billing-worker-10":                    "…worker-9 …worker-10",
		"billing-7d9f8b6c54-x2k4p billing-7d9f8b6c54-b7 ann":    "…7d9f8b6c54-x2k4p …7d9f8b6c54-b7 ann",
		"averyveryverylongname1 averyveryverylongname2":         "averyveryverylongname1 averyveryverylongname2",
		"2f1c3a90-1111-4222-8333-444455556666":                  "2f1c3a90…",
		"eu-west-consumer-1 us-east-consumer-1":                 "eu-west-consumer-1 us-east-consumer-1",
		"east-billing-main-worker-1 west-billing-main-worker-1": "…worker-1 west-billing-main-worker-1",
	} {
		all := strings.Fields(ids)
		require.Equal(t, strings.Fields(want), lists.Map(all, ShortNames(ownedBy(all...)).Of))
		require.Equal(t, all, lists.Map(all, new(Page).NamesOf(ownedBy(all...)).Of))
	}
}

func TestNames_ShortenedDespiteFormerOwners(t *testing.T) {
	t.Parallel()
	const old, first, second = "billing-5c6b7d8f9-aaaaa", "billing-7d9f8b6c54-x2k4p", "billing-7d9f8b6c54-x9zzq"
	s := ownedBy(first, second)
	s.Ownerships.Put("0", tenure.Ownership{OwnerID: first, PreviousOwner: old})
	require.Equal(t, []string{"…5c6b7d8f9-aaaaa", "…x2k4p", first + "2"},
		lists.Map([]string{old, first, first + "2"}, ShortNames(s).Of))
	require.Equal(t, []string{first}, Near("…x2k4p", []string{old, first, second}))
}

func TestNames_SDKClientsUseHostName(t *testing.T) {
	t.Parallel()
	const first, second = "2f1c3a90-1111-4222-8333-444455556666", "9be07d12-1111-4222-8333-444455556666"
	s := &groups.Snapshot{Ownerships: groups.TableOf(map[string]tenure.Ownership{
		"0": {OwnerID: first, Host: "web-3"}, "1": {OwnerID: second, Host: "web-3"}, "2": {OwnerID: "mine", Host: "web-3"},
	})}
	want := []string{"web-3/2f1c", "web-3/9be0", "mine"}
	require.Equal(t, want, lists.Map(New(s).Members, MemberView.Name))
	require.Equal(t, want, lists.Map(MemberNames(s), new(Page).NamesOf(s).Of))
}
