package deploy

import (
	"crypto"
	"crypto/x509"
	"os"
	"path/filepath"
	"testing"

	certmanager "github.com/cert-manager/cert-manager/pkg/apis/certmanager/v1"
	"github.com/cert-manager/cert-manager/pkg/util/pki"
	"github.com/stretchr/testify/require"
	core "k8s.io/api/core/v1"

	"github.com/tenure-go/tenure/integration/testkit"
)

// certificates are the two ways to create the Secrets of etcd and its clients. Each returns a folder, with a folder for
// each Secret.
var certificates = map[string]func(*testing.T) string{
	"certificates.sh": byScript, "certificates.yaml": byCertManager,
}

// byScript runs certificates.sh.
func byScript(t *testing.T) (folder string) {
	t.Helper()
	script, err := filepath.Abs("../../deploy/kubernetes/certificates.sh")
	require.NoError(t, err)
	command := testkit.Command(script, "default", "etcd", "root", "billing", "tenure-monitor")
	command.Dir = t.TempDir()
	home := t.TempDir()
	command.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=" + home}
	out, err := command.Output()
	require.NoError(t, err)

	// The guide runs the script in a checkout, from which "git add -A" or "docker build" would take the CA's key.
	left, err := os.ReadDir(command.Dir)
	require.NoError(t, err)
	require.Empty(t, left)
	require.FileExists(t, filepath.Join(home, ".local/share/tenure/etcd-ca/ca.key"))

	folder = t.TempDir()
	for _, o := range documents(t, "certificates.sh", string(out)) {
		writeSecret(t, folder, o.Metadata.Name, decode[core.Secret](t, o).Data)
	}
	return folder
}

// byCertManager signs the Certificates of certificates.yaml with the code of cert-manager.
func byCertManager(t *testing.T) (folder string) {
	t.Helper()
	text, err := os.ReadFile("../../deploy/kubernetes/certificates.yaml")
	require.NoError(t, err)
	folder = t.TempDir()
	var authority []*x509.Certificate
	var authorityKey crypto.Signer
	for _, o := range documents(t, "certificates.yaml", string(text)) {
		if o.Kind != "Certificate" {
			continue
		}
		request := decode[certmanager.Certificate](t, o)
		key, err := pki.GeneratePrivateKeyForCertificate(&request)
		require.NoError(t, err)
		template, err := pki.CertificateTemplateFromCertificate(&request)
		require.NoError(t, err)
		template.PublicKey = key.Public()
		if request.Spec.IsCA {
			_, certificate, err := pki.SignCertificate(template, template, key.Public(), key)
			require.NoError(t, err)
			authority, authorityKey = []*x509.Certificate{certificate}, key
			continue
		}
		signed, err := pki.SignCSRTemplate(authority, authorityKey, template)
		require.NoError(t, err)
		private, err := pki.EncodePrivateKey(key, request.Spec.PrivateKey.Encoding)
		require.NoError(t, err)
		writeSecret(t, folder, request.Spec.SecretName, map[string][]byte{
			"ca.crt": signed.CAPEM, "tls.crt": signed.ChainPEM, "tls.key": private,
		})
	}
	return folder
}

func writeSecret(t *testing.T, folder, name string, files map[string][]byte) {
	t.Helper()
	require.NoError(t, os.Mkdir(filepath.Join(folder, name), 0o700))
	for file, text := range files {
		require.NoError(t, os.WriteFile(filepath.Join(folder, name, file), text, 0o600))
	}
}
