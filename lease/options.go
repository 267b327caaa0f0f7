package lease

import (
	"cmp"
	"errors"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure/internal/loglimit"
)

const (
	defaultTTL = 10 * time.Second
	minTTL     = time.Second

	defaultReadKey = "/tenure/v1/"
)

// Options configures a [Keeper].
type Options struct {
	// TTL is how long the lease lives after its last renewal, and therefore how long the keys of a crashed process remain.
	// It must be a whole number of seconds, at least 1 s. etcd may grant a longer TTL, which then applies. Its minimum is
	// 2 s with default settings.
	//
	// Defaults to 10 s.
	TTL time.Duration

	// ReadKey is read to confirm renewals. It need not exist, but the client's user must be allowed to read it. It is not
	// used while the keeper has a [Dependent], which has its own reads.
	//
	// Defaults to "/tenure/v1/".
	ReadKey string

	// Logger logs each lease that is granted, lost or revoked. Defaults to warnings and errors on standard error;
	// [zap.NewNop] turns them off.
	Logger *zap.Logger
}

// withDefaults returns the options with defaults applied, or an error that lists every invalid option.
func (o *Options) withDefaults(client *clientv3.Client) (Options, error) {
	var filled Options
	if o != nil {
		filled = *o
	}
	filled.TTL, filled.ReadKey = cmp.Or(filled.TTL, defaultTTL), cmp.Or(filled.ReadKey, defaultReadKey)
	filled.Logger = loglimit.New(filled.Logger)
	var problems []error
	if client == nil {
		problems = append(problems, errors.New("client is nil: want an etcd client"))
	}
	if !isValidTTL(filled.TTL) {
		problems = append(problems, fmt.Errorf("Options.TTL is %v: want whole seconds, at least %v", filled.TTL, minTTL))
	}
	if len(problems) > 0 {
		return Options{}, fmt.Errorf("lease: %w", errors.Join(problems...))
	}
	return filled, nil
}

func isValidTTL(ttl time.Duration) bool { return ttl >= minTTL && ttl%time.Second == 0 }
