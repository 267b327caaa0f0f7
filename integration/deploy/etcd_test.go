package deploy

import (
	"cmp"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"math/big"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	apps "k8s.io/api/apps/v1"
	core "k8s.io/api/core/v1"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// etcdNodes runs the manifest's etcd nodes as local processes.
type etcdNodes struct {
	*testing.T

	program, secrets string
	set              apps.StatefulSet
	bootstrap        map[string]string   // the ConfigMap etcd-bootstrap; nil once it is deleted
	replace          []*strings.Replacer // the addresses and folders of each member's arguments
	processes        []*exec.Cmd
	clients, peers   []string
	health           []string
}

// newEtcdNodes chooses the addresses of the etcd nodes. They use the Secrets in the given directory.
func newEtcdNodes(t *testing.T, secrets string) *etcdNodes {
	t.Helper()
	return newEtcdNodesAt(t, secrets, "127.0.0.1")
}

// newEtcdNodesAt is newEtcdNodes with an explicit listen address.
func newEtcdNodesAt(t *testing.T, secrets, host string) *etcdNodes {
	t.Helper()
	m := &etcdNodes{T: t, secrets: secrets, program: program(t, "deploy/etcd", ".", "go.etcd.io/etcd/server/v3")}
	for _, o := range manifests(t) {
		if o.Kind == "StatefulSet" && o.Metadata.Name == "etcd" {
			m.set = decode[apps.StatefulSet](t, o)
		}
		if o.Kind == "ConfigMap" && o.Metadata.Name == "etcd-bootstrap" {
			m.bootstrap = decode[core.ConfigMap](t, o).Data
		}
	}
	require.Len(t, m.args(), 21)
	require.Empty(t, m.container().EnvFrom, "any user who can create that object could configure etcd")
	require.Equal(t, int32(3), *m.set.Spec.Replicas)
	var addresses []string // pairs: a member's address in the manifest, and here
	var own [][]string
	for i := range *m.set.Spec.Replicas {
		client, peer, metrics := freePort(t), freePort(t), freePort(t)
		addresses = append(addresses, fmt.Sprintf("etcd-%d.etcd:2380", i), "localhost:"+peer,
			fmt.Sprintf("etcd-%d.etcd:2379", i), "localhost:"+client)
		own = append(own, []string{"0.0.0.0:2380", host + ":" + peer, "0.0.0.0:2379", host + ":" + client,
			"0.0.0.0:2381", host + ":" + metrics, "/var/lib/etcd", t.TempDir()})
		m.clients = append(m.clients, "https://localhost:"+client)
		m.peers = append(m.peers, "https://localhost:"+peer)
		m.health = append(m.health, "http://127.0.0.1:"+metrics)
	}
	for i := range own {
		m.replace = append(m.replace, strings.NewReplacer(append(append(own[i], addresses...),
			"/etc/etcd/tls", filepath.Join(secrets, "etcd-server-tls"))...))
	}
	m.processes = make([]*exec.Cmd, len(own))
	return m
}

func (m *etcdNodes) container() core.Container { return m.set.Spec.Template.Spec.Containers[0] }
func (m *etcdNodes) args() []string            { return slices.Clone(m.container().Args) }

// start starts an etcd node with the given arguments from the manifest.
func (m *etcdNodes) start(i int, args []string) (log *strings.Builder) {
	m.Helper()

	// Like Kubernetes, this leaves a reference to a missing variable unchanged.
	environment := os.Environ()
	references := []string{"$(POD_NAME)", fmt.Sprintf("etcd-%d", i)}
	for _, variable := range m.container().Env {
		from := variable.ValueFrom.ConfigMapKeyRef
		if from == nil {
			continue
		}

		require.Equal(m, "etcd-bootstrap", from.Name)
		require.True(m, *from.Optional)

		if value, exists := m.bootstrap[from.Key]; exists {
			environment = append(environment, variable.Name+"="+value)
			references = append(references, "$("+variable.Name+")", value)
		}
	}

	for n, arg := range args {
		args[n] = m.replace[i].Replace(strings.NewReplacer(references...).Replace(arg))
	}
	member := testkit.Command(m.program, args...)
	member.Env = environment
	log = &strings.Builder{}
	member.Stderr = log
	require.NoError(m, member.Start())
	m.processes[i] = member
	m.Cleanup(func() {
		_ = member.Process.Kill()
		_ = member.Wait() // It may have ended.
		if m.Failed() {
			m.Log(log.String()[max(0, log.Len()-2000):])
		}
	})

	return log
}

// stop stops an etcd node as Kubernetes would.
func (m *etcdNodes) stop(i int) {
	m.Helper()
	require.NoError(m, m.processes[i].Process.Signal(syscall.SIGTERM))
	_ = m.processes[i].Wait() // etcd ends by the signal.
}

// awaitReady waits until an etcd node responds to all probes.
func (m *etcdNodes) awaitReady(i int) {
	m.Helper()
	c := m.container()
	for _, probe := range []*core.Probe{c.StartupProbe, c.LivenessProbe, c.ReadinessProbe} {
		require.Eventually(m, func() bool {
			response, err := http.Get(m.health[i] + probe.HTTPGet.Path)
			if err != nil {
				return false
			}
			_ = response.Body.Close()
			return response.StatusCode == http.StatusOK
		}, time.Minute, 50*time.Millisecond, probe.HTTPGet.Path)
	}
}

// certificate returns the TLS settings of a client with the certificate in this Secret, or without one.
func (m *etcdNodes) certificate(secret string) *tls.Config {
	m.Helper()
	config := &tls.Config{RootCAs: x509.NewCertPool()}
	ca, err := os.ReadFile(filepath.Join(m.secrets, "etcd-server-tls", "ca.crt"))
	require.NoError(m, err)
	require.True(m, config.RootCAs.AppendCertsFromPEM(ca))
	if secret != "" {
		folder := filepath.Join(m.secrets, secret)
		pair, err := tls.LoadX509KeyPair(filepath.Join(folder, "tls.crt"), filepath.Join(folder, "tls.key"))
		require.NoError(m, err)
		config.Certificates = []tls.Certificate{pair}
	}
	return config
}

// client returns a client of all etcd nodes.
func (m *etcdNodes) client() *clientv3.Client {
	m.Helper()
	client, err := clientv3.New(clientv3.Config{Endpoints: m.clients, TLS: m.certificate("billing-etcd-tls")})
	require.NoError(m, err)
	m.Cleanup(func() { _ = client.Close() })
	return client
}

// askPeer requests the member list from an etcd node's peer port.
func (m *etcdNodes) askPeer(i int, secret string) error {
	m.Helper()
	transport := &http.Transport{TLSClientConfig: m.certificate(secret), DisableKeepAlives: true}
	response, err := (&http.Client{Transport: transport}).Get(m.peers[i] + "/members")
	if err != nil {
		return err
	}
	require.Equal(m, http.StatusOK, response.StatusCode)
	return response.Body.Close()
}

// requirePeersOnly fails if an etcd node's peer port accepts clients other than its peers.
func (m *etcdNodes) requirePeersOnly(i int) {
	m.Helper()
	require.NoError(m, m.askPeer(i, "etcd-server-tls"))
	for _, secret := range []string{"billing-etcd-tls", "tenure-monitor-etcd-tls", "root-etcd-tls", ""} {
		require.ErrorContains(m, m.askPeer(i, secret), "remote error: tls", "%q", secret)
	}
}

// The manifest's three etcd nodes form a cluster with TLS, respond to the probes, and come back after a restart. Only
// etcd nodes can connect to the peer port, which accepts writes without authentication.
func TestEtcd_FormsClusterWithTLS(t *testing.T) {
	for name, create := range certificates {
		t.Run(name, func(t *testing.T) {
			m := newEtcdNodes(t, create(t))
			for i := range m.processes {
				m.start(i, m.args())
			}
			for i := range m.processes {
				m.awaitReady(i)
				m.requirePeersOnly(i)
			}
			client := m.client()
			_, err := client.Put(t.Context(), "a", "b")
			require.NoError(t, err)
			found, err := client.MemberList(t.Context())
			require.NoError(t, err)
			require.Len(t, found.Members, len(m.processes))
			m.bootstrap = nil
			m.stop(0)
			m.start(0, m.args())
			m.awaitReady(0)
		})
	}
}

// Two nodes that have lost their volumes while the third is down would form an empty cluster with the old ID.
func TestEtcd_EmptyNodesExitAfterBootstrap(t *testing.T) {
	m := newEtcdNodes(t, certificates["certificates.sh"](t))
	m.bootstrap = nil

	logs := []*strings.Builder{m.start(0, m.args()), m.start(1, m.args())}
	for i, log := range logs {
		require.Error(t, m.processes[i].Wait())
		require.Contains(t, log.String(), "error setting up initial cluster")
	}
}

// An etcd node that is killed while it waits for gRPC streams or transfers leadership causes an election
// (docs/etcd.md).
func TestEtcd_HasTimeToShutDown(t *testing.T) {
	all := manifests(t)
	at := slices.IndexFunc(all, func(o object) bool { return o.Kind == "StatefulSet" && o.Metadata.Name == "etcd" })
	pod := decode[apps.StatefulSet](t, all[at]).Spec.Template.Spec
	election, err := time.ParseDuration(cmp.Or(flagsOf(pod.Containers[0].Args)["election-timeout"], "1000") + "ms")
	require.NoError(t, err)
	require.GreaterOrEqual(t, time.Duration(*pod.TerminationGracePeriodSeconds)*time.Second, 15*time.Second+4*election)
}

func freePort(t *testing.T) string {
	t.Helper()
	_, port, err := net.SplitHostPort(etcdtest.FreeAddress(t))
	require.NoError(t, err)
	return port
}

// certify creates the files of the manifest's Secret, for localhost.
func certify(t *testing.T) (folder string) {
	t.Helper()
	folder = t.TempDir()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	template := x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "etcd"}, DNSNames: []string{"localhost"},
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}, NotBefore: time.Now().Add(-time.Hour),
		NotAfter: time.Now().Add(time.Hour), IsCA: true, BasicConstraintsValid: true,
		KeyUsage:    x509.KeyUsageCertSign | x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	certificate, err := x509.CreateCertificate(rand.Reader, &template, &template, key.Public(), key)
	require.NoError(t, err)
	secret, err := x509.MarshalPKCS8PrivateKey(key)
	require.NoError(t, err)
	for name, block := range map[string]*pem.Block{
		"ca.crt": {Type: "CERTIFICATE", Bytes: certificate}, "tls.crt": {Type: "CERTIFICATE", Bytes: certificate},
		"tls.key": {Type: "PRIVATE KEY", Bytes: secret},
	} {
		require.NoError(t, os.WriteFile(filepath.Join(folder, name), pem.EncodeToMemory(block), 0o600))
	}
	return folder
}

// The etcd nodes' certificate covers every name that the manifests and the instructions use to reach them.
func TestEtcd_CertificateCoversAllNames(t *testing.T) {
	names := []string{"localhost", "etcd-1.etcd.default.svc.cluster.local"}
	for _, file := range []string{"README.md", "chart/values.yaml", "kubernetes/statefulset.yaml"} {
		text, err := os.ReadFile("../../deploy/" + file)
		require.NoError(t, err)
		found := regexp.MustCompile(`https://([\w.-]+):2379`).FindAllStringSubmatch(string(text), -1)
		require.NotEmpty(t, found, file)
		for _, endpoint := range found {
			names = append(names, endpoint[1])
		}
	}
	for tool, create := range certificates {
		m := &etcdNodes{T: t, secrets: create(t)}
		server := m.certificate("etcd-server-tls")
		for _, name := range names {
			_, err := server.Certificates[0].Leaf.Verify(x509.VerifyOptions{DNSName: name, Roots: server.RootCAs})
			require.NoError(t, err, tool)
		}
	}
}
