package inspect

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/assert"
)

//nolint:gosmopolitan // Other scripts are the point.
func TestFilter_IgnoresCaseAccentsAndOrderOfWords(t *testing.T) {
	t.Parallel()

	for typed, name := range map[string]string{
		"muller":         "Müller & Söhne GmbH",
		"gmbh  müller":   "Müller & Söhne GmbH",
		"sao paulo":      "São Paulo Têxtil",
		"IŞIK":           "Işık Holding",
		"istanbul":       "İstanbul",
		"crème":          "Cre\u0300me",
		"o'brien":        "O’Brien",
		"STRASSE":        "Straße",
		"lodz orsted":    "Łódź Ørsted",
		"ΟΔΟΣ":           "οδός",
		"abc 東京":         "東京ＡＢＣ",
		"שלום":           "שָׁלוֹם",
		"shipping / tax": "local/shipping/tax",
	} {
		row := &Searchable{Name: new(Folder).Fold(name)}
		assert.True(t, ParseFilter(typed).Matches(row), typed)
		assert.False(t, ParseFilter(typed+" other").Matches(row), typed)
	}
}

func TestFilter_SelectsByColumn(t *testing.T) {
	t.Parallel()

	row := &Searchable{
		Name: "owner:acme", Owner: new(Folder).Fold("…x2k4p"), State: "losing events", Details: "not paused",
		Alias: "tenant sync-x2k4p", Member: "Tenant sync-x2k4p",
	}

	for typed, want := range map[string]bool{
		"acme x2k losing paused":         true,
		"…x2k4p":                         true,
		"Tenant sync-x2k4p":              true,
		"sync":                           false,
		"state:losing events":            true,
		"State: losing":                  true,
		"state:paused":                   false,
		"owner:Tenant%20sync-x2k4p acme": true,
		"Owner: Tenant%20sync-x2k4p":     true,
		"owner:Tenant%20sync-x2k4":       false,
		"owner:tenant%20sync-x2k4p":      false,
		"owner:acme":                     true,
		" ":                              true,
	} {
		assert.Equal(t, want, ParseFilter(typed).Matches(row), typed)
	}
}

// BenchmarkFilter folds and filters 100,000 names, none of which is in ASCII.
func BenchmarkFilter(b *testing.B) {
	names := make([]string, 100_000)
	rows := make([]Searchable, len(names))

	for i := range names {
		names[i] = fmt.Sprintf("Müller & Söhne GmbH %d", i)
	}

	b.Run("fold", func(b *testing.B) {
		for b.Loop() {
			var folder Folder
			for i, name := range names {
				rows[i].Name = folder.Fold(name)
			}
		}
	})

	b.Run("match", func(b *testing.B) {
		for b.Loop() {
			filter := ParseFilter("muller gmbh 777")
			for i := range rows {
				filter.Matches(&rows[i])
			}
		}
	})
}
