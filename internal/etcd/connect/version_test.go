package connect

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
)

func TestCheckVersion(t *testing.T) {
	t.Parallel()
	const fail, warn, pass = "fail", "warn", "pass"
	for version, want := range map[string]string{
		"2.3.8": fail, "3.3.27": fail, "3.4.37": fail, "3.5.0-rc.1": fail, "": fail, "not a version": fail,
		"3.5.0": warn, "3.5.32": warn, "3.6.0": warn, "3.6.13": warn, "3.7.0": warn, "3.7.1-rc.0": warn,
		"3.5.33": pass, "3.5.34": pass, "3.6.14": pass, "3.7.1": pass, "3.7.3": pass, "3.8.0": pass, "4.7.0": pass,
	} {
		advice, err := CheckVersion("http://etcd:2379", version)
		switch want {
		case fail:
			require.ErrorIs(t, err, tenure.ErrUnsupported, version)
			require.ErrorContains(t, err, "http://etcd:2379")
			require.ErrorContains(t, err, "3.5.0 or newer")
		case warn:
			require.NoError(t, err, version)
			require.Contains(t, advice, "CVE-2026-33343", version)
		case pass:
			require.NoError(t, err, version)
			require.Empty(t, advice, version)
		}
	}
}
