package etcdenv

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/internal/defaults"
	"github.com/tenure-go/tenure/internal/etcd/connect"
	"github.com/tenure-go/tenure/internal/loglimit"
	"github.com/tenure-go/tenure/internal/record"
)

// Options configures [Connect].
type Options struct {
	// Logger logs why Connect is waiting, endpoint changes, rejections by etcd, and an expiring client certificate.
	// It is also the default logger of everything that is created with the client. Defaults to warnings and errors in
	// [log/slog.Default]; [zap.NewNop] turns them off. See also [tenure.LoggerFromSlog].
	Logger *zap.Logger

	// LookupEnv returns the value of a variable. Defaults to [os.LookupEnv].
	LookupEnv func(name string) (value string, found bool)
}

// Connect returns an etcd client that is configured from the environment. options may be nil. Close the client after
// everything that uses it has stopped. ctx does not affect the client once Connect has returned.
//
// Connect blocks until etcd has a leader and serves a read of the prefix, so start any server for liveness probes
// first. After a second, it logs why it is waiting. It returns an error if retrying cannot help. The error names the
// variable to fix, and matches:
//   - [tenure.ErrInvalidArgument] if a variable is invalid, or its file cannot be read.
//   - [tenure.ErrPermissionDenied] if etcd rejects the credentials, the user may not read TENURE_PREFIX, or the TLS
//     settings do not match etcd's.
//   - [tenure.ErrUnsupported] if the server is older than etcd 3.5, is a learner, or is not etcd.
//   - [tenure.ErrUnreachable] after TENURE_DIAL_TIMEOUT, or together with ctx's error.
func Connect(ctx context.Context, options *Options) (*clientv3.Client, error) {
	var filled Options
	if options != nil {
		filled = *options
	}

	if filled.LookupEnv == nil {
		filled.LookupEnv = os.LookupEnv
	}

	env := &environment{lookup: filled.LookupEnv}
	deployment := env.deployment()
	settings := env.connection()
	if err := env.problems.Err(); err != nil {
		return nil, fmt.Errorf("etcdenv: %w", err)
	}

	deployment.Logger = filled.Logger
	settings.Prefix = deployment.Prefix
	settings.Values = defaults.ForClient(context.Background(), deployment)

	connection, err := connect.Open(ctx, settings, loglimit.New(filled.Logger))
	if err == nil {
		return connection.Client, nil
	}

	// If ctx is canceled during an attempt, Open returns the client's own error, which names no endpoint.
	if _, explained := errors.AsType[*connect.Error](err); !explained {
		err = fmt.Errorf("%w at %s", tenure.ErrUnreachable, strings.Join(settings.Endpoints, ", "))
	}

	if ctx.Err() != nil {
		return nil, fmt.Errorf("etcdenv: %w: %w", ctx.Err(), err)
	}

	return nil, fmt.Errorf("etcdenv: %w", err)
}

// Settings are the defaults that [Connect] reads from the environment and attaches to the client.
type Settings struct {
	// Prefix is TENURE_PREFIX without a trailing slash. Defaults to "/tenure/v1".
	Prefix string

	// OwnerID is TENURE_OWNER_ID, or "" if it is not set.
	OwnerID string

	// Address is TENURE_ADDRESS, or "" if it is not set. Brackets around an IPv4 address are removed, so a manifest can
	// write "[$(POD_IP)]:8080" for both IP versions.
	Address string

	// LeaseTTL is TENURE_TTL, or 0 if it is not set.
	LeaseTTL time.Duration

	// DrainTimeout is TENURE_DRAIN_TIMEOUT, or 0 if it is not set.
	DrainTimeout time.Duration
}

// SettingsOf returns the settings that [Connect] read for a client, for example to put a lock's key under the prefix.
// For any other client, it returns the defaults.
func SettingsOf(client *clientv3.Client) Settings {
	deployment := defaults.OfClient(client)

	return Settings{
		Prefix:       cmp.Or(deployment.Prefix, record.DefaultPrefix),
		OwnerID:      deployment.OwnerID,
		Address:      deployment.Address,
		LeaseTTL:     deployment.LeaseTTL,
		DrainTimeout: deployment.DrainTimeout,
	}
}
