package cluster

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/advice"
	"github.com/tenure-go/tenure/cmd/tenure/internal/devetcd"
	"github.com/tenure-go/tenure/cmd/tenure/internal/inspect"
	"github.com/tenure-go/tenure/cmd/tenure/internal/problem"
	"github.com/tenure-go/tenure/internal/etcd/connect"
)

// ReadLimit is the timeout of a command's request to etcd, including all retries.
const ReadLimit = time.Minute

// Settings select a command's etcd.
type Settings struct {
	connect.Settings

	// Dev selects the shared development etcd in the directory DevDir instead of Endpoints. DevCommand is the program
	// and arguments that start it.
	Dev        bool
	DevDir     string
	DevCommand []string
}

// Cluster is a connection to an etcd that Tenure can use.
type Cluster struct {
	// Client is the client. Close closes it.
	Client *clientv3.Client

	// Endpoints are the configured endpoints, or that of the --dev etcd.
	Endpoints []string

	// Certificate is the client certificate at the time of Connect, or nil if there is none.
	Certificate *x509.Certificate

	settings Settings
	revision int64            // etcd's revision when Connect checked it
	session  *devetcd.Session // nil without --dev
}

// Connect connects to etcd, see [connect.Open]. Problems are returned as a [problem.Error].
func Connect(ctx context.Context, settings Settings, log *zap.Logger) (*Cluster, error) {
	for {
		c := &Cluster{settings: settings}
		err := c.open(ctx, log)
		if err == nil {
			return c, nil
		}

		// If the --dev etcd dies after the session has found it running, a new session restarts it.
		devUnreachable := settings.Dev && errors.Is(err, tenure.ErrUnreachable)
		retry := devUnreachable && settings.Wait && ctx.Err() == nil

		closeErr := c.Close()
		if !retry {
			return nil, errors.Join(asProblem(err), closeErr)
		}
	}
}

func (c *Cluster) open(ctx context.Context, log *zap.Logger) (err error) {
	settings := c.settings.Settings
	if c.settings.Dev {
		c.session, err = devetcd.Open(ctx, c.settings.DevDir, c.settings.DevCommand, log)
		if err != nil {
			return &problem.Error{Kind: problem.Etcd, What: "the --dev etcd cannot be used", Err: err}
		}

		settings.Endpoints = []string{c.session.Endpoint()}
		settings.Wait = false
		settings.Unmonitored = true
	}

	connection, err := connect.Open(ctx, settings, log)
	if err != nil {
		return err
	}

	c.Client = connection.Client
	c.Endpoints = settings.Endpoints
	c.Certificate = connection.Certificate()
	c.revision = connection.Revision

	return nil
}

// asProblem returns a [connect.Error] as a [problem.Error], and any other error unchanged.
func asProblem(err error) error {
	known, ok := errors.AsType[*connect.Error](err)
	if !ok {
		return err
	}

	kind := problem.Etcd
	if errors.Is(known.Class, tenure.ErrInvalidArgument) {
		kind = problem.Usage
	}

	return &problem.Error{Kind: kind, What: known.What, Do: advice.Text(known.Do), Err: known.Err}
}

// CheckVersion returns a [problem.Error] if etcd is too old, or advice if it should be upgraded.
func CheckVersion(endpoint, version string) (advice string, err error) {
	advice, err = connect.CheckVersion(endpoint, version)
	return advice, asProblem(err)
}

// Explain converts the error of a request made after Connect to a [problem.Error]. It returns other errors unchanged.
func (c *Cluster) Explain(err error) error {
	if refused := c.settings.Rejection(err); refused != nil {
		return asProblem(refused)
	}

	switch {
	case errors.Is(err, tenure.ErrNoSpace), errors.Is(err, rpctypes.ErrNoSpace):
		return NoSpace(c.revision)
	case errors.Is(err, tenure.ErrUnsupported):
		return problem.InEtcd(err.Error(), "docs/etcd.md#endpoints lists the supported endpoints.")
	case errors.Is(err, tenure.ErrNoLeader), errors.Is(err, tenure.ErrUnreachable):
		return &problem.Error{
			Kind: problem.Etcd,
			What: "etcd cannot serve requests",
			Err:  err,
			Do:   inspect.EtcdStatus(),
		}
	}

	return err
}

// Close closes the client and the session with the --dev etcd. It can be called more than once.
func (c *Cluster) Close() error {
	var errs []error
	if c.Client != nil {
		if err := c.Client.Close(); err != nil && !errors.Is(err, context.Canceled) {
			errs = append(errs, fmt.Errorf("close the etcd client: %w", err))
		}
	}

	if c.session != nil {
		errs = append(errs, c.session.Close())
	}

	return errors.Join(errs...)
}
