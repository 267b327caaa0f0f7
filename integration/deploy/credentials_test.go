package deploy

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	core "k8s.io/api/core/v1"

	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

func TestRotation_RenewsExpiredCertificate(t *testing.T) {
	t.Parallel()
	r := startRotation(t, "Client certificates", 1)

	// A member starts shortly before its certificate expires. It warns, and so does the doctor.
	end := time.Now().Add(time.Hour).UTC()
	r.expireAt("billing", end)
	member := r.startMember("billing")
	member.output.Await(t, "the client certificate for etcd expires soon", 1, time.Minute)
	require.Contains(t, member.output.String(), end.Format(time.RFC3339))

	doctor, _ := r.command("billing", r.tenure, "doctor").Output() // Its status also depends on this machine's disk.
	require.Regexp(t, `WARNING +certificate: [^:]+`+end.Format(time.RFC3339), string(doctor))

	// The certificate expires, and etcd rejects the member after a restart.
	r.expireAt("billing", time.Now().Add(-time.Hour))
	r.awaitCheckpoints()
	r.restartEtcd()
	member.output.Await(t, "the client certificate for etcd has expired", 1, time.Minute)
	member.output.Await(t, "etcd refuses this process", 1, time.Minute)

	// The doctor cannot connect either, and reports why.
	doctor, err := r.command("billing", r.tenure, "doctor", "--dial-timeout=1s").CombinedOutput()
	require.Error(t, err)
	require.Contains(t, string(doctor), "the client certificate for etcd has expired")

	// After the renewal, the same process continues.
	r.follow(r.blocks[0])
	r.awaitCheckpoints()
	member.stop(t)
	require.Equal(t, 2, strings.Count(member.output.String(), "the client certificate for etcd"))
}

func TestRotation_ReplacesCA(t *testing.T) {
	t.Parallel()
	r := startRotation(t, "The CA", 3)
	old := r.etcd.certificate("billing-etcd-tls").Certificates
	member := r.startMember("billing")
	r.awaitCheckpoints()

	// The operator's first attempt ends before it has applied anything.
	attempt, _, _ := strings.Cut(r.blocks[0], " | kubectl")
	r.shell(attempt)

	// Files arrive at different times, so after each step etcd must accept a client that has those of the previous one.
	for _, block := range r.blocks {
		previous := r.etcd.certificate("billing-etcd-tls")
		r.follow(block)
		r.awaitCheckpoints()
		require.NoError(t, r.handshake(previous))
	}

	// The certificate that the member started with is now invalid, but its worker has never stopped.
	revoked := r.etcd.certificate("")
	revoked.Certificates = old
	require.ErrorContains(t, r.handshake(revoked), "remote error: tls")

	member.stop(t)
	require.Equal(t, 1, strings.Count(member.output.String(), "counting begins"))
	require.NotContains(t, member.output.String(), "the client certificate for etcd")
}

func TestRotation_ReplacesPasswordThroughSecondUser(t *testing.T) {
	t.Parallel()
	r := startRotation(t, "Passwords", 2)

	// The fleet uses a password. etcd also demands a certificate, so it presents one that has no user.
	//nolint:dupword // The user and its role have the same name.
	r.follow(`echo first > old-password; echo second > password
		etcdctl user delete billing
		etcdctl user add billing:first
		etcdctl user grant-role billing billing`)
	old := r.startMember("unregistered", "--user=billing", "--password-file=old-password")
	r.awaitCheckpoints()

	// The second user does not disturb it.
	r.follow(r.blocks[0])
	r.awaitCheckpoints()

	// A rollout replaces the member.
	member := r.startMember("unregistered", "--user=billing-2", "--password-file=password")
	old.stop(t)
	member.output.Await(t, "counting begins", 1, time.Minute)

	// The old user is deleted, and etcd restarts. The new worker never stops.
	r.follow(r.blocks[1])
	r.awaitCheckpoints()
	r.restartEtcd()
	r.awaitCheckpoints()
	member.stop(t)
	require.Equal(t, 1, strings.Count(member.output.String(), "counting begins"))

	out, err := r.command("unregistered", r.tenure, "group", "list", "--user=billing:first").CombinedOutput()
	require.Error(t, err)
	require.Contains(t, string(out), "or has no such user")
}

// rotation is the manifests' etcd with authentication, and an operator who follows a section of docs/credentials.md.
type rotation struct {
	t       *testing.T
	etcd    *etcdNodes
	blocks  []string // the section's blocks of commands
	dir     string   // the operator's working directory, with the CA in "ca"
	tenure  string
	etcdctl string
}

func startRotation(t *testing.T, heading string, blocks int) *rotation {
	t.Helper()
	r := &rotation{
		t: t, etcd: newEtcdNodes(t, t.TempDir()), dir: t.TempDir(),
		tenure: build(t), etcdctl: program(t, "deploy/etcdctl", ".", "go.etcd.io/etcd/etcdctl/v3"),
	}

	page, err := os.ReadFile("../../docs/credentials.md")
	require.NoError(t, err)
	_, section, _ := strings.Cut(string(page), "\n## "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n## ")
	for _, block := range regexp.MustCompile("(?s)```sh\n(.*?)```").FindAllStringSubmatch(section, -1) {
		r.blocks = append(r.blocks, block[1])
	}
	require.Len(t, r.blocks, blocks)

	deploy, err := filepath.Abs("../../deploy")
	require.NoError(t, err)
	require.NoError(t, os.Symlink(deploy, filepath.Join(r.dir, "deploy")))
	r.follow("deploy/kubernetes/certificates.sh default etcd root billing unregistered | kubectl apply -f -")

	for i := range r.etcd.processes {
		r.etcd.start(i, r.etcd.args())
	}
	for i := range r.etcd.processes {
		r.etcd.awaitReady(i)
	}

	for _, step := range steps(t, manifests(t)) {
		r.shell("etcdctl " + strings.Join(step, " "))
	}

	return r
}

// command returns a command that connects to etcd with the certificate of this name.
func (r *rotation) command(as, program string, args ...string) *exec.Cmd {
	secret := filepath.Join(r.etcd.secrets, as+"-etcd-tls")
	command := testkit.Command(program, args...)
	command.Dir = r.dir
	command.Env = append(os.Environ(), "PATH="+filepath.Dir(r.etcdctl)+":"+os.Getenv("PATH"),
		"ETCD_CA_DIR="+filepath.Join(r.dir, "ca"), "ETCDCTL_ENDPOINTS="+strings.Join(r.etcd.clients, ","),
		"ETCDCTL_CACERT="+secret+"/ca.crt", "ETCDCTL_CERT="+secret+"/tls.crt", "ETCDCTL_KEY="+secret+"/tls.key")
	return command
}

// shell runs a script as etcd's root, and returns its standard output.
func (r *rotation) shell(script string) string {
	r.t.Helper()

	var stderr strings.Builder
	command := r.command("root", "sh", "-ec", script)
	command.Stderr = &stderr
	out, err := command.Output()
	require.NoError(r.t, err, "%s: %s", script, &stderr)
	return string(out)
}

// follow runs a block of commands, and does what Kubernetes would do for those of kubectl.
func (r *rotation) follow(block string) {
	r.t.Helper()

	for line := range strings.Lines(strings.ReplaceAll(block, "\\\n", "")) {
		script, isApplied := strings.CutSuffix(strings.TrimSpace(line), " | kubectl apply -f -")
		switch {
		case isApplied:
			r.applySecrets(r.shell(script))
		case script == "kubectl rollout restart statefulset/etcd":
			r.restartEtcd()
		case script == "kubectl rollout status statefulset/etcd":
			// restartEtcd has waited.
		default:
			require.NotContains(r.t, script, "kubectl", "it could reach a real cluster")
			r.shell(script)
		}
	}
}

// applySecrets replaces all files of each Secret atomically, as the kubelet does.
func (r *rotation) applySecrets(text string) {
	r.t.Helper()

	version := r.t.TempDir()
	for _, o := range documents(r.t, "certificates.sh", text) {
		writeSecret(r.t, version, o.Metadata.Name, decode[core.Secret](r.t, o).Data)

		mount := filepath.Join(r.etcd.secrets, o.Metadata.Name)
		require.NoError(r.t, os.Symlink(filepath.Join(version, o.Metadata.Name), mount+".new"))
		require.NoError(r.t, os.Rename(mount+".new", mount))
	}
}

// restartEtcd restarts one node at a time. It kills them, because a graceful shutdown takes seconds.
func (r *rotation) restartEtcd() {
	r.t.Helper()

	for i := range r.etcd.processes {
		require.NoError(r.t, r.etcd.processes[i].Process.Kill())
		_ = r.etcd.processes[i].Wait() // It reports the signal.

		r.etcd.start(i, r.etcd.args())
		r.etcd.awaitReady(i)
	}
}

// expireAt replaces a user's certificate with one whose year ends at the given time.
func (r *rotation) expireAt(user string, end time.Time) {
	r.t.Helper()

	ca, err := tls.LoadX509KeyPair(filepath.Join(r.dir, "ca/ca.crt"), filepath.Join(r.dir, "ca/ca.key"))
	require.NoError(r.t, err)

	leaf := r.etcd.certificate(user + "-etcd-tls").Certificates[0].Leaf
	leaf.NotBefore = end.AddDate(-1, 0, 0)
	leaf.NotAfter = end
	signed, err := x509.CreateCertificate(rand.Reader, leaf, ca.Leaf, leaf.PublicKey, ca.PrivateKey)
	require.NoError(r.t, err)

	file := filepath.Join(r.etcd.secrets, user+"-etcd-tls", "tls.crt")
	require.NoError(r.t, os.WriteFile(file, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: signed}), 0o600))
}

// handshake returns an error unless a client with these settings and an etcd node accept each other.
func (r *rotation) handshake(config *tls.Config) error {
	// With TLS 1.3, the client's handshake would end before etcd has checked its certificate.
	config.MaxVersion = tls.VersionTLS12

	dialer := tls.Dialer{Config: config}
	conn, err := dialer.DialContext(r.t.Context(), "tcp", strings.TrimPrefix(r.etcd.clients[0], "https://"))
	if err != nil {
		return err
	}

	return conn.Close()
}

// awaitCheckpoints waits until etcd has stored two more checkpoints. The first may have been in flight.
func (r *rotation) awaitCheckpoints() {
	r.t.Helper()

	root := etcdtest.NewClient(r.t, r.etcd.clients, func(config *clientv3.Config) {
		config.TLS = r.etcd.certificate("root-etcd-tls")
	})

	revisions := map[int64]bool{}
	require.Eventually(r.t, func() bool {
		found, err := root.Get(r.t.Context(), "/tenure/v1/local/orders/billing/checkpoint/0")
		if err == nil && len(found.Kvs) == 1 {
			revisions[found.Kvs[0].ModRevision] = true
		}

		return len(revisions) > 2
	}, time.Minute, 50*time.Millisecond)
}

// countingMember is a "tenure run" whose worker keeps writing checkpoints.
type countingMember struct {
	process *exec.Cmd
	output  testkit.Output
}

// startMember starts a member with the certificate of this name, and waits until it has connected.
func (r *rotation) startMember(as string, flags ...string) *countingMember {
	r.t.Helper()

	const worker = `echo counting begins; n=${TENURE_WORKER_SEQUENCE_NUMBER:-0}
		while n=$((n + 1)); do echo "{\"sequence_number\":$n}" >&3; sleep 0.1; done`

	// With this TTL, a busy machine does not cost the member its lease.
	args := append([]string{"run", "--group=orders/billing", "--partitions=1", "--ttl=60s"}, flags...)
	m := &countingMember{process: r.command(as, r.tenure, append(args, "--", "sh", "-c", worker)...)}
	m.process.Stdout = &m.output
	m.process.Stderr = &m.output
	require.NoError(r.t, m.process.Start())

	r.t.Cleanup(func() {
		_ = m.process.Process.Kill()
		_ = m.process.Wait() // It may have exited.
		r.t.Log(m.output.String())
	})

	m.output.Await(r.t, "connected to etcd", 1, time.Minute)
	return m
}

func (m *countingMember) stop(t *testing.T) {
	t.Helper()
	require.NoError(t, m.process.Process.Signal(syscall.SIGTERM))
	require.NoError(t, m.process.Wait())
}
