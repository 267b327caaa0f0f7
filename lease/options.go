package lease

import (
	"cmp"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure/internal/defaults"
	"github.com/tenure-go/tenure/internal/loglimit"
	"github.com/tenure-go/tenure/internal/validate"
)

const defaultReadKey = "/tenure/v1/"

// Options configures a [Keeper]. With a client from [github.com/tenure-go/tenure/etcdstore/etcdenv], TTL defaults
// to TENURE_TTL and ReadKey to TENURE_PREFIX with a slash, if those are set.
type Options struct {
	// TTL is how long the lease lives after its last renewal, and therefore how long the keys of a crashed process remain.
	// It must be a whole number of seconds, at least 1 s. etcd may grant a longer TTL, which then applies. Its minimum is
	// 2 s with default settings.
	//
	// Defaults to 10 s, or to five times etcd's minimum if that is longer, so that the lease stays trusted while etcd
	// elects a leader: 35 to 40 s with an election timeout of 5 s. The TTL is logged, and [Keeper.TTL] returns it.
	TTL time.Duration

	// ReadKey is read to confirm renewals. It need not exist, but the client's user must be allowed to read it. It is not
	// used while the keeper has a [Dependent], which has its own reads.
	//
	// Defaults to "/tenure/v1/".
	ReadKey string

	// Logger logs each lease that is granted, lost or revoked. Defaults to the logger that was given to
	// etcdenv.Connect, or else to warnings and errors in [log/slog.Default]; [zap.NewNop] turns them off.
	Logger *zap.Logger

	// Clock measures how long the lease can be trusted, and is meant for tests that simulate time. It returns the time
	// since any fixed origin, and must be safe for concurrent use. It must never go back or run slow, and must keep
	// running while the machine is suspended, or the keeper may trust a lease that has expired.
	//
	// Defaults to CLOCK_BOOTTIME on Linux. On other systems, forward jumps of the wall clock count as elapsed time.
	Clock func() time.Duration
}

// withDefaults returns the options with defaults applied, or an error that lists every invalid option. The default
// TTL depends on etcd, see [Keeper.chooseTTL].
func (o *Options) withDefaults(client *clientv3.Client) (Options, error) {
	var filled Options
	if o != nil {
		filled = *o
	}

	deployment := defaults.OfClient(client)
	filled.TTL = cmp.Or(filled.TTL, deployment.LeaseTTL)
	if filled.ReadKey == "" && deployment.Prefix != "" {
		filled.ReadKey = deployment.Prefix + "/"
	}

	filled.ReadKey = cmp.Or(filled.ReadKey, defaultReadKey)
	filled.Logger = loglimit.New(cmp.Or(filled.Logger, deployment.Logger))
	if filled.Clock == nil {
		filled.Clock = machineClock()
	}

	problems := new(validate.Problems)
	problems.At("client").Client(client)
	problems.At("Options").LeaseTTL("TTL", filled.TTL)
	if err := problems.Err(); err != nil {
		return Options{}, fmt.Errorf("lease: %w", err)
	}

	return filled, nil
}
