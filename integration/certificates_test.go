package integration_test

import (
	"crypto/tls"
	"crypto/x509"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"sigs.k8s.io/yaml"

	"github.com/tenure-go/tenure/integration/testkit"
)

// A Mac has Apple's LibreSSL, and often Homebrew's OpenSSL too. Their defaults differ, so we try each one in PATH.
func TestCertificatesScript_WorksWithEachOpenSSL(t *testing.T) {
	t.Parallel()
	testkit.SkipUnlessRuns(t, "openssl", "version")

	for _, folder := range filepath.SplitList(os.Getenv("PATH")) {
		openssl, err := exec.LookPath(filepath.Join(folder, "openssl"))
		if err != nil {
			continue
		}

		// The script prints the Secret of etcd's nodes.
		script := testkit.Command("sh", "../deploy/kubernetes/certificates.sh", "default", "etcd")
		script.Env = append(os.Environ(), "PATH="+folder+":"+os.Getenv("PATH"), "ETCD_CA_DIR="+t.TempDir())
		script.Stderr = t.Output()
		printed, err := script.Output()
		require.NoError(t, err, openssl)

		var secret struct{ Data map[string][]byte }
		require.NoError(t, yaml.Unmarshal(printed, &secret), openssl)

		// Go can read its files, and trusts the certificate.
		pair, err := tls.X509KeyPair(secret.Data["tls.crt"], secret.Data["tls.key"])
		require.NoError(t, err, openssl)

		roots := x509.NewCertPool()
		require.True(t, roots.AppendCertsFromPEM(secret.Data["ca.crt"]), openssl)

		_, err = pair.Leaf.Verify(x509.VerifyOptions{Roots: roots, DNSName: "etcd.default.svc"})
		require.NoError(t, err, openssl)
	}
}
