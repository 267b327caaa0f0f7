//go:build integration && sdks

package gateway

import (
	"context"
	"maps"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/integration/internal/tenurebin"
	"github.com/tenure-go/tenure/internal/record"
)

// recipe is a product's section of docs/blob-gateway/clients.md, with the continued lines of its commands joined.
type recipe struct {
	t    *testing.T
	text string
}

func readRecipe(t *testing.T, heading string) recipe {
	t.Helper()
	page, err := os.ReadFile("../../docs/blob-gateway/clients.md")
	require.NoError(t, err)

	_, section, found := strings.Cut(string(page), "\n## "+heading+"\n")
	require.True(t, found, "the page has no section %q", heading)
	section, _, _ = strings.Cut(section, "\n## ")

	return recipe{t: t, text: strings.ReplaceAll(section, "\\\n", "")}
}

// find returns what an expression captures at its first match.
func (r recipe) find(expression string) string {
	r.t.Helper()
	match := regexp.MustCompile(expression).FindStringSubmatch(r.text)
	require.NotNil(r.t, match, "the recipe has no match of %s", expression)

	return match[1]
}

// serveCommand returns the recipe's command with another program. The address of etcd comes from the environment.
func (r recipe) serveCommand(program []string) []string {
	r.t.Helper()
	flags := strings.Fields(r.find(`(?m)^tenure serve --endpoints \S+(.*) -- java -jar \S+$`))

	return slices.Concat([]string{tenurebin.Path(r.t), "serve"}, flags, []string{"--"}, program)
}

// awaitStored waits until the checkpoints of all partitions of a group are at event n.
func (f *fleet) awaitStored(group tenure.Group, n int64) {
	f.t.Helper()
	want := make(map[string]int64)
	for id := range f.partitions {
		want[strconv.Itoa(id)] = n
	}

	ctx, cancel := context.WithTimeout(f.t.Context(), awaitTimeout)
	defer cancel()
	changes := f.client.Watch(ctx, record.DefaultPrefix, clientv3.WithPrefix())

	for !maps.Equal(want, f.checkpointsInEtcd(group)) {
		if _, isOpen := <-changes; !isOpen {
			require.Equal(f.t, want, f.checkpointsInEtcd(group), "checkpoints of %v", group)
		}
	}
}
