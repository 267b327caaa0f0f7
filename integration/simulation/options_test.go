package simulation

import (
	"maps"
	"reflect"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

// Some scenario sets each option, and each field of a Source. If you add one, add it to the generator too.
func TestGenerator_SetsAllOptions(t *testing.T) {
	t.Parallel()

	omitted := map[string]string{
		"balancer.Options.Address":                "only a Directory reads it, and no scenario has one",
		"balancer.Options.Lag":                    "consumers set it, from their Source",
		"balancer.Options.Prefix":                 "it changes only the names of keys",
		"balancer.Options.Store":                  "it is for the command",
		"consumer.Source.Alive":                   "its result is only passed on to the probe",
		"consumer.Source.pollInterval":            "Poll sets it, and only monitors read it",
		"etcdstore.CheckpointStoreOptions.Prefix": "it changes only the names of keys",
	}

	isSet := make(map[string]bool)
	for seed := range uint64(500) {
		for _, options := range optionsOf(generate(seed)) {
			for field, value := range reflect.ValueOf(options).Fields() {
				name := reflect.TypeOf(options).String() + "." + field.Name
				isSet[name] = isSet[name] || !value.IsZero()
			}
		}
	}

	maps.DeleteFunc(isSet, func(_ string, is bool) bool { return is })
	require.Equal(t, slices.Sorted(maps.Keys(omitted)), slices.Sorted(maps.Keys(isSet)), "the fields that are never set")
}

// optionsOf returns what the first member of a scenario passes to Tenure.
func optionsOf(s scenario) []any {
	w := &world{scenario: s, options: s.Options}
	m := w.newProcess(0).newMember(&group{w: w, spec: s.Groups[0], id: groupID(0)})

	switch s.Groups[0].Kind {
	case kindConsumer:
		return []any{m.options, *m.consumerOptions(), stream{m}.Source()}
	case kindJob:
		return []any{m.options, *m.jobOptions()}
	case kindProcessors:
		return []any{*m.storeOptions()}
	default:
		return nil
	}
}
