package tenure_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
)

func TestIsPermanent_AndIsTransientReadTheClass(t *testing.T) {
	t.Parallel()

	plain := errors.New("plain")
	permanent := tenure.Permanent(plain)

	for name, test := range map[string]struct {
		err                  error
		permanent, transient bool
	}{
		"nil":                     {},
		"without a class":         {err: plain},
		"wrapped":                 {err: fmt.Errorf("decode: %w", permanent), permanent: true},
		"with a delay":            {err: tenure.RetryAfter(time.Minute, plain), transient: true},
		"the outer class wins":    {err: tenure.Transient(permanent), transient: true},
		"joined with a plain one": {err: errors.Join(permanent, plain)},
		"joined with a transient": {err: errors.Join(permanent, tenure.Transient(plain)), transient: true},
	} {
		require.Equal(t, test.permanent, tenure.IsPermanent(test.err), name)
		require.Equal(t, test.transient, tenure.IsTransient(test.err), name)
	}
}
