package tokenhosts

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func read(value string) (List, error) {
	return Read(func(variable string) string { return map[string]string{Variable: value}[variable] })
}

func TestList_AllowsAzureAndListedHosts(t *testing.T) {
	t.Parallel()

	list, err := read("Hubs.example.com, blobs.example.com")
	require.NoError(t, err)

	for _, namespace := range []string{"ns.servicebus.windows.net", "NS.servicebus.chinacloudapi.cn", "hubs.EXAMPLE.com"} {
		require.True(t, list.AllowsHub(namespace), namespace)
	}

	for _, namespace := range []string{
		"", "example.com", "a.hubs.example.com", "hubs.example.com:9999", "hubs.example.com.invalid",
		"ns.servicebus.windows.net.example.com", "account.blob.core.windows.net",
	} {
		require.False(t, list.AllowsHub(namespace), namespace)
	}

	for _, host := range []string{"account.blob.core.windows.net", "a.z12.blob.storage.azure.net", "blobs.example.com"} {
		require.True(t, list.AllowsStorage(host), host)
	}

	for _, host := range []string{"example.com", "account.blob.core.windows.net.example.com"} {
		require.False(t, list.AllowsStorage(host), host)
	}
}

func TestRead_RejectsWhatIsNoHostName(t *testing.T) {
	t.Parallel()

	for _, entry := range []string{"*.example.com", "sb://hubs.example.com", "hubs.example.com:5671", "Key=canary"} {
		_, err := read("first.example.com," + entry)
		require.ErrorContains(t, err, "entry 2 of "+Variable)
		require.NotContains(t, err.Error(), entry)
	}
}
