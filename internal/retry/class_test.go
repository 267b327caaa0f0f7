package retry

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestClassOf_JoinedErrorsInAnyOrder(t *testing.T) {
	unmarked := errors.New("unmarked")
	permanent := WithClass(unmarked, Permanent, 0)
	transient := WithClass(unmarked, Transient, 0)
	minute := WithClass(unmarked, Transient, time.Minute)
	hour := WithClass(unmarked, Transient, time.Hour)

	for name, test := range map[string]struct {
		parts []error
		class Class
		delay time.Duration
	}{
		"none is marked":           {[]error{unmarked, unmarked}, Counted, 0},
		"all are permanent":        {[]error{permanent, nil, permanent}, Permanent, 0},
		"one is not permanent":     {[]error{permanent, unmarked}, Counted, 0},
		"one is transient":         {[]error{permanent, transient, unmarked}, Transient, 0},
		"the longest delay counts": {[]error{minute, hour, transient, permanent}, Transient, time.Hour},
		"nested":                   {[]error{minute, fmt.Errorf("a: %w: %w", permanent, hour)}, Transient, time.Hour},
		"an outer class wins":      {[]error{permanent, WithClass(errors.Join(hour, minute), Permanent, 0)}, Permanent, 0},
	} {
		// Each part gets to be the first and the last.
		for first := range test.parts {
			parts := slices.Concat(test.parts[first:], test.parts[:first])
			class, delay := ClassOf(fmt.Errorf("wrapped: %w", errors.Join(parts...)))

			require.Equal(t, test.class, class, "%s, starting at %d", name, first)
			require.Equal(t, test.delay, delay, "%s, starting at %d", name, first)
		}
	}
}

func TestWithClassOf_KeepsClassBesideRemark(t *testing.T) {
	cause := WithClass(errors.New("invalid"), Permanent, 0)
	err := fmt.Errorf("%w: %w", errors.New("a remark"), cause)

	class, _ := ClassOf(err)
	require.Equal(t, Counted, class)

	class, _ = ClassOf(WithClassOf(err, cause))
	require.Equal(t, Permanent, class)
}
