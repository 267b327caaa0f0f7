package etcdenv_test

import (
	"bytes"
	"context"
	"crypto/x509"
	"errors"
	"os"
	"path/filepath"
	"runtime/pprof"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest"
	"go.uber.org/zap/zaptest/observer"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/balancer"
	"github.com/tenure-go/tenure/consumer"
	"github.com/tenure-go/tenure/consumer/job"
	"github.com/tenure-go/tenure/etcdstore/etcdenv"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
	"github.com/tenure-go/tenure/internal/authfail"
	"github.com/tenure-go/tenure/lease"
)

func TestMain(m *testing.M) {
	etcdtest.Main(m)
}

type env map[string]string

func (e env) lookup(name string) (string, bool) {
	value, found := e[name]
	return value, found
}

func (e env) connect(t *testing.T) (*clientv3.Client, error) {
	t.Helper()
	client, err := etcdenv.Connect(t.Context(), &etcdenv.Options{LookupEnv: e.lookup, Logger: zaptest.NewLogger(t)})
	if err == nil {
		t.Cleanup(func() { _ = client.Close() })
	}
	return client, err
}

func (e env) mustConnect(t *testing.T) *clientv3.Client {
	t.Helper()
	client, err := e.connect(t)
	require.NoError(t, err)
	return client
}

type runner interface {
	Run(ctx context.Context) error
}

// runners create each kind of member, with one partition whose handler calls handle.
var runners = map[string]func(*clientv3.Client, tenure.Group, func(), balancer.Options) (runner, error){
	"member": func(etcd *clientv3.Client, g tenure.Group, handle func(), o balancer.Options) (runner, error) {
		return balancer.New(etcd, g, balancer.Fixed("0"), func(context.Context, *balancer.Partition) error {
			handle()
			return nil
		}, &o)
	},
	"consumer": func(etcd *clientv3.Client, g tenure.Group, handle func(), o balancer.Options) (runner, error) {
		fetch := func(_ context.Context, _ string, after tenure.Position) (consumer.Page[int], error) {
			next := tenure.At(after.SequenceNumber() + 1)
			return consumer.Page[int]{Events: []consumer.Event[int]{{Position: next}}}, nil
		}
		source := consumer.Source{Group: g, Partitions: balancer.Fixed("0")}
		return consumer.New(etcd, consumer.Poll(source, time.Minute, fetch),
			consumer.Each(func(context.Context, consumer.Event[int]) error {
				handle()
				return nil
			}), &consumer.Options{Options: o})
	},
	"job": func(etcd *clientv3.Client, g tenure.Group, handle func(), o balancer.Options) (runner, error) {
		return job.New(etcd, g, balancer.Fixed("0"), job.Whole(func(context.Context, job.Part) error {
			handle()
			return nil
		}), &job.Options{Options: o})
	},
}

// requireOwner requires that a prefix has one key, on a lease with this TTL, and that its value has these strings.
func requireOwner(t *testing.T, etcd *clientv3.Client, prefix string, ttl int64, texts ...string) {
	t.Helper()
	found, err := etcd.Get(t.Context(), prefix+"/", clientv3.WithPrefix())
	require.NoError(t, err)
	require.Len(t, found.Kvs, 1)
	for _, text := range texts {
		require.Contains(t, string(found.Kvs[0].Value), `"`+text+`"`)
	}
	granted, err := etcd.TimeToLive(t.Context(), clientv3.LeaseID(found.Kvs[0].Lease))
	require.NoError(t, err)
	require.Equal(t, ttl, granted.GrantedTTL)
}

// A program that passes no options runs with what its deployment has set. An option overrides its variable.
func TestConnect_VariablesAreOptionDefaults(t *testing.T) {
	t.Parallel()
	etcd := env{
		"TENURE_ENDPOINTS": etcdtest.Shared()[0], "TENURE_PREFIX": "/team/\n", "TENURE_OWNER_ID": "pod-1",
		"TENURE_TTL": "47s", "TENURE_DRAIN_TIMEOUT": "10ms", "TENURE_ADDRESS": "[10.0.0.7]:8080",
	}.mustConnect(t)
	require.Equal(t, etcdenv.Settings{
		Prefix: "/team", OwnerID: "pod-1", Address: "10.0.0.7:8080", LeaseTTL: 47 * time.Second,
		DrainTimeout: 10 * time.Millisecond,
	}, etcdenv.SettingsOf(etcd))
	for kind, create := range runners {
		for _, c := range []struct {
			options       balancer.Options
			prefix, owner string
			ttl           int64
		}{
			{balancer.Options{}, "/team", "pod-1", 47},
			{balancer.Options{Prefix: "/own", OwnerID: "me", LeaseTTL: time.Minute}, "/own", "me", 60},
		} {
			t.Run(kind+" "+c.owner, func(t *testing.T) {
				t.Parallel()
				group := tenure.NewGroup("defaults", kind)
				called := make(chan struct{}, 1)
				c.options.Logger = zap.NewNop()
				r, err := create(etcd, group, func() {
					called <- struct{}{}
					<-t.Context().Done()
				}, c.options)
				require.NoError(t, err)
				ctx, stop := context.WithCancel(t.Context())
				defer stop()
				ended := make(chan error, 1)
				go func() { ended <- r.Run(ctx) }()
				<-called
				requireOwner(t, etcd, c.prefix+"/"+group.String()+"/ownership", c.ttl, c.owner, "10.0.0.7:8080")
				stop()
				err = <-ended
				require.ErrorIs(t, err, balancer.ErrDrainTimeout)
				require.ErrorContains(t, err, "10ms")
			})
		}
	}
	require.NoError(t, lease.WithLock(t.Context(), etcd, "/defaults", func(context.Context, *lease.Lock) error {
		requireOwner(t, etcd, "/defaults", 47, "pod-1")
		return nil
	}, nil))
}

func TestConnect_UnsetVariablesStayZero(t *testing.T) {
	t.Parallel()
	etcd := env{"ETCDCTL_ENDPOINTS": etcdtest.Shared()[0], "TENURE_TTL": "", "TENURE_ADDRESS": "[::1]:80"}.mustConnect(t)
	require.Equal(t, etcdenv.Settings{Prefix: "/tenure/v1", Address: "[::1]:80"}, etcdenv.SettingsOf(etcd))
}

func TestConnect_RejectsInvalidVariables(t *testing.T) {
	t.Parallel()
	all := env{
		"TENURE_TTL": "1500ms", "TENURE_DRAIN_TIMEOUT": "25", "TENURE_PREFIX": "/", "TENURE_OWNER_ID": `"pod"`,
		"ETCDCTL_DIAL_TIMEOUT": "-1s", "TENURE_KEY": "open-sesame", "TENURE_PASSWORD_FILE": "open-sesame",
		"TENURE_INSECURE_SKIP_TLS_VERIFY": "maybe", "TENURE_ENDPOINTS": ",",
	}
	_, err := all.connect(t)
	require.ErrorIs(t, err, tenure.ErrInvalidArgument)
	for name := range all {
		require.ErrorContains(t, err, name+" is ")
	}
	require.NotContains(t, err.Error(), "sesame")

	for want, e := range map[string]env{
		`TENURE_ENDPOINTS: "etcd" has no port`:   {"TENURE_ENDPOINTS": "etcd"},
		"TENURE_ENDPOINTS contain a user":        {"TENURE_ENDPOINTS": "https://me:" + "open-sesame@etcd:2379"},
		"there is no password for TENURE_USER":   {"TENURE_USER": "me"},
		"TENURE_CERT and TENURE_KEY go together": {"TENURE_CERT": "doc.go"},
		"TENURE_CACERT doc.go contains no":       {"TENURE_CACERT": "doc.go"},
	} {
		_, err := e.connect(t)
		require.ErrorIs(t, err, tenure.ErrInvalidArgument)
		require.ErrorContains(t, err, want)
		require.NotRegexp(t, "--|sesame", err.Error(), "a program has no flags")
	}
}

// The variables are those that the chart sets for an etcd with client certificates and passwords.
func TestConnect_TLSAndPassword(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	info, err := transport.SelfCert(zap.NewNop(), dir, []string{"127.0.0.1:0"}, 1, x509.ExtKeyUsageClientAuth)
	require.NoError(t, err)
	server := etcdtest.Start(t, func(cfg *embed.Config) {
		cfg.ClientTLSInfo = info
		cfg.ClientTLSInfo.ClientCertAuth, cfg.ClientTLSInfo.TrustedCAFile = true, info.CertFile
		cfg.ListenClientUrls[0].Scheme = "https"
	})
	e := env{
		"TENURE_ENDPOINTS": server.Endpoints()[0], "TENURE_PREFIX": "/team",
		"TENURE_CACERT": info.CertFile, "TENURE_CERT": info.CertFile, "TENURE_KEY": info.KeyFile,
	}
	etcdtest.EnableAuth(t, e.mustConnect(t), "first", etcdtest.Grant{
		User: "member", Prefix: "/team/", Permission: clientv3.PermissionType(clientv3.PermReadWrite),
	})
	e["TENURE_USER"] = "root:first"
	root := e.mustConnect(t)

	file := filepath.Join(dir, "password")
	require.NoError(t, os.WriteFile(file, []byte("first\n"), 0o600))
	e["TENURE_USER"], e["TENURE_PASSWORD_FILE"] = "member", file
	etcd := e.mustConnect(t)
	_, err = root.UserChangePassword(t.Context(), "member", "second")
	require.NoError(t, err)
	_, err = e.connect(t)
	require.ErrorIs(t, err, tenure.ErrPermissionDenied)
	require.ErrorContains(t, err, "TENURE_PASSWORD_FILE")

	require.NoError(t, os.WriteFile(file, []byte("second\n"), 0o600))
	keeper, err := lease.NewKeeper(t.Context(), etcd, nil) // Its renewals read the prefix.
	require.NoError(t, err)
	require.NoError(t, keeper.Close(t.Context()))
}

func TestConnect_WaitsForEtcd(t *testing.T) {
	t.Parallel()
	server := etcdtest.Start(t)
	server.Node(0).Stop()
	e := env{"TENURE_ENDPOINTS": server.Endpoints()[0]}
	// connectAnd connects, and calls do when Connect has logged why it waits.
	connectAnd := func(ctx context.Context, do func()) error {
		waits := make(chan struct{}, 100)
		core, _ := observer.New(zap.WarnLevel)
		log := zap.New(core, zap.Hooks(func(zapcore.Entry) error {
			waits <- struct{}{}
			return nil
		}))
		ended := make(chan error, 1)
		go func() {
			client, err := etcdenv.Connect(ctx, &etcdenv.Options{LookupEnv: e.lookup, Logger: log})
			if err == nil {
				err = client.Close()
			}
			ended <- err
		}()
		<-waits
		do()
		return <-ended
	}
	err := connectAnd(context.WithCancel(t.Context()))
	require.ErrorIs(t, err, context.Canceled)
	require.ErrorIs(t, err, tenure.ErrUnreachable)

	_, err = env{"TENURE_ENDPOINTS": server.Endpoints()[0], "TENURE_DIAL_TIMEOUT": "10ms"}.connect(t)
	require.ErrorIs(t, err, tenure.ErrUnreachable)
	require.ErrorContains(t, err, "Check TENURE_ENDPOINTS")

	require.NoError(t, connectAnd(t.Context(), server.Node(0).Restart))
}

// If etcd rejects the client's certificate, a member's requests merely time out. The client's monitor knows the reason.
func TestConnect_AuthFailuresFailMemberLiveness(t *testing.T) {
	t.Parallel()
	etcd := env{"TENURE_ENDPOINTS": etcdtest.Shared()[0]}.mustConnect(t)
	member, err := balancer.New(etcd, tenure.NewGroup("refused", "member"), balancer.Fixed("0"),
		func(context.Context, *balancer.Partition) error { return nil }, nil)
	require.NoError(t, err)
	require.NoError(t, member.Alive(t.Context()))
	expired := errors.New("the certificate has expired")
	reporter, ok := etcd.Auth.(authfail.Reporter)
	require.True(t, ok)
	synctest.Test(t, func(*testing.T) {
		reporter.AuthFailures().Rejected("TLS", expired)
		<-time.After(authfail.Limit)
		reporter.AuthFailures().Rejected("TLS", expired)
	})
	require.ErrorIs(t, member.Alive(t.Context()), expired)
}

// This test is not parallel, because it inspects all goroutines.
func TestClose_StopsMonitor(t *testing.T) {
	isMonitored := func() bool {
		var stacks bytes.Buffer
		require.NoError(t, pprof.Lookup("goroutine").WriteTo(&stacks, 1))
		return strings.Contains(stacks.String(), "connect.(*monitor).run")
	}
	etcd := env{"TENURE_ENDPOINTS": etcdtest.Shared()[0]}.mustConnect(t)
	require.Eventually(t, isMonitored, time.Minute, 10*time.Millisecond)
	require.NoError(t, etcd.Close())
	require.False(t, isMonitored())
}
