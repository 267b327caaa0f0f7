package deploy

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"math/big"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/server/v3/embed"
	batch "k8s.io/api/batch/v1"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// secureEtcd is an etcd that requires client certificates, like the one in the manifests.
type secureEtcd struct {
	t         *testing.T
	endpoints string
	folder    string // with the authority's certificate, and each client's under its name
}

func startSecureEtcd(t *testing.T, options ...etcdtest.Option) *secureEtcd {
	t.Helper()
	folder := certify(t)
	file := func(name string) string { return filepath.Join(folder, name) }
	etcd := etcdtest.Start(t, etcdtest.Defaults, func(cfg *embed.Config) {
		secure := &cfg.ClientTLSInfo
		secure.CertFile, secure.KeyFile = file("tls.crt"), file("tls.key")
		secure.ClientCertAuth, secure.TrustedCAFile = true, file("ca.crt")
		for i := range cfg.ListenClientUrls {
			cfg.ListenClientUrls[i].Scheme = "https"
		}

		for _, option := range options {
			option(cfg)
		}
	})
	c := &secureEtcd{t, strings.Join(etcd.Endpoints(), ","), folder}
	for _, name := range []string{"root", "billing", "tenure-monitor", "shop", "shop-reader", "nobody"} {
		c.issue(name)
	}
	return c
}

// issue creates a client certificate with this common name.
func (c *secureEtcd) issue(name string) {
	c.t.Helper()
	authority, err := tls.LoadX509KeyPair(filepath.Join(c.folder, "ca.crt"), filepath.Join(c.folder, "tls.key"))
	require.NoError(c.t, err)
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(c.t, err)
	certificate, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{
		SerialNumber: big.NewInt(2), Subject: pkix.Name{CommonName: name}, NotBefore: time.Now().Add(-time.Hour),
		NotAfter: time.Now().Add(time.Hour), ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	}, authority.Leaf, key.Public(), authority.PrivateKey)
	require.NoError(c.t, err)
	secret, err := x509.MarshalPKCS8PrivateKey(key)
	require.NoError(c.t, err)
	for ending, block := range map[string]*pem.Block{
		".crt": {Type: "CERTIFICATE", Bytes: certificate}, ".key": {Type: "PRIVATE KEY", Bytes: secret},
	} {
		require.NoError(c.t, os.WriteFile(filepath.Join(c.folder, name+ending), pem.EncodeToMemory(block), 0o600))
	}
}

// run runs a command with a client's certificate, which tenure also reads from etcdctl's variables.
func (c *secureEtcd) run(as, program string, args ...string) (string, error) {
	c.t.Helper()
	command := testkit.Command(program, args...)
	command.Env = append(os.Environ(), "ETCDCTL_ENDPOINTS="+c.endpoints,
		"ETCDCTL_CACERT="+filepath.Join(c.folder, "ca.crt"), "ETCDCTL_CERT="+filepath.Join(c.folder, as+".crt"),
		"ETCDCTL_KEY="+filepath.Join(c.folder, as+".key"))
	out, err := command.CombinedOutput()
	return string(out), err
}

// steps returns the arguments of etcdctl in the Jobs that create users and enable authentication.
func steps(t *testing.T, objects []object) (all [][]string) {
	t.Helper()
	for _, o := range objects {
		if o.Kind == "Job" && o.Metadata.Name != "invoices" { // "invoices" is the example of a job.
			pod := decode[batch.Job](t, o).Spec.Template.Spec
			for _, step := range append(pod.InitContainers, pod.Containers...) {
				require.Equal(t, "etcdctl", step.Command[0])
				all = append(all, step.Command[1:])
			}
		}
	}
	return all
}

// monitorUser returns the Job that creates the monitor's user, as the command in deploy/README.md does.
func monitorUser(t *testing.T) []object {
	t.Helper()
	text, err := os.ReadFile("../../deploy/README.md")
	require.NoError(t, err)
	creates := regexp.MustCompile(`(?m)^(sed .* deploy/kubernetes/etcd-user.yaml) \| kubectl apply -f -$`)
	script := creates.FindSubmatch(text)
	require.NotNil(t, script)
	command := testkit.Command("sh", "-c", string(script[1]))
	command.Dir = "../.."
	out, err := command.Output()
	require.NoError(t, err)
	return documents(t, "etcd-user.yaml", string(out))
}

// The commands in the documentation and in the manifests enable authentication, and limit each fleet to its own prefix.
// A reader, such as the monitor, cannot write there.
func TestAuth_IsolatesFleets(t *testing.T) {
	tool, tenure := program(t, "deploy/etcdctl", ".", "go.etcd.io/etcd/etcdctl/v3"), build(t)

	var documented [][]string
	text, err := os.ReadFile("../../docs/etcd/access-control.md")
	require.NoError(t, err)
	for line := range strings.Lines(string(text)) {
		if arguments, ok := strings.CutPrefix(line, "etcdctl "); ok {
			documented = append(documented, strings.Fields(arguments))
		}
	}
	for name, test := range map[string]struct {
		commands                    [][]string
		user, reader, prefix, other string
	}{
		"documentation": {documented, "shop", "shop-reader", "/tenure/shop", "/tenure/v1"},
		"manifests": {steps(t, append(monitorUser(t), manifests(t)...)), "billing", "tenure-monitor",
			"/tenure/v1", "/tenure/shop"},
	} {
		t.Run(name, func(t *testing.T) {
			etcd := startSecureEtcd(t)
			doctor, err := etcd.run("nobody", tenure, "doctor")
			require.NoError(t, err, doctor)
			require.Contains(t, doctor, "WARNING  authentication: is disabled")
			require.True(t, slices.ContainsFunc(test.commands, func(c []string) bool { return c[0] == "auth" }))
			for _, command := range test.commands {
				out, err := etcd.run("root", tool, command...)
				require.NoError(t, err, "%v: %s", command, out)
			}
			doctor, err = etcd.run(test.user, tenure, "doctor", "--prefix", test.prefix)
			require.NoError(t, err, doctor)
			require.Contains(t, doctor, "OK       authentication: is enabled")
			for as, prefix := range map[string]string{test.user: test.other, "nobody": test.prefix} {
				out, err := etcd.run(as, tenure, "group", "list", "--prefix", prefix)
				require.Error(t, err, "%s in %s: %s", as, prefix, out)
				require.Contains(t, out, "etcd denies the user of the client certificate permission")
			}
			out, err := etcd.run(test.reader, tenure, "group", "list", "--prefix", test.prefix)
			require.NoError(t, err, out)
			put := []string{"put", test.prefix + "/orders/billing/control/pause/all", ""}
			out, err = etcd.run(test.reader, tool, put...)
			require.Error(t, err, "the reader has written")
			require.Contains(t, out, "permission denied")
			out, err = etcd.run(test.user, tool, put...)
			require.NoError(t, err, out)
		})
	}
}
