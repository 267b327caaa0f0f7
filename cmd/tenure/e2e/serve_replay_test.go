package e2e

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/azcore"
	"github.com/Azure/azure-sdk-for-go/sdk/azcore/policy"
	"github.com/Azure/azure-sdk-for-go/sdk/storage/azblob/container"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/cmd/tenure/internal/serve"
	"github.com/tenure-go/tenure/integration/testkit/etcdtest"
)

// signedAt is a policy that dates a request before the SDK signs it.
type signedAt time.Time

func (at signedAt) Do(r *policy.Request) (*http.Response, error) {
	date := time.Time(at).UTC().Format(http.TimeFormat)
	r.Raw().Header["x-ms-date"] = []string{date} // The SDK looks it up in lower case.

	return r.Next()
}

func TestServe_SidecarRejectsOnlyRequestsFromBeforeStart(t *testing.T) {
	t.Parallel()
	key := []byte(accountKey)
	file := writeAccountKey(t)
	endpoint := etcdtest.Start(t).Endpoints()[0]
	address := etcdtest.FreeAddress(t)

	sendOnce := func(date time.Time) error {
		options := azcore.ClientOptions{
			Retry: policy.RetryOptions{MaxRetries: -1}, PerCallPolicies: []policy.Policy{signedAt(date)},
		}
		blobs, err := container.NewClientFromConnectionString(serve.BlobConnectionString(address, key), "checkpoints",
			&container.ClientOptions{ClientOptions: options})
		require.NoError(t, err)

		_, err = blobs.GetProperties(t.Context(), nil)
		return err
	}

	beforeStart := time.Now()
	p := startGateway(t, endpoint, "--blob-listen", address, "--account-key-file", file, "--drain-timeout", "0s")
	require.Eventually(t, func() bool { return strings.Contains(p.log.String(), "serving") }, time.Minute,
		time.Millisecond)
	require.NoError(t, sendOnce(time.Now()), "a program that waits for its sidecar needs no retry")

	var refusal *azcore.ResponseError
	require.ErrorAs(t, sendOnce(beforeStart), &refusal)
	require.Equal(t, http.StatusServiceUnavailable, refusal.StatusCode)
}
