package hubclient

import (
	"context"
	"io"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/azcore"
	"github.com/Azure/azure-sdk-for-go/sdk/azcore/policy"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure"
)

// slowCredential takes a second for each token, like "az login".
type slowCredential struct {
	life  time.Duration
	err   error
	calls atomic.Int64
}

func (c *slowCredential) GetToken(context.Context, policy.TokenRequestOptions) (azcore.AccessToken, error) {
	c.calls.Add(1)
	<-time.After(time.Second)

	return azcore.AccessToken{Token: "token", ExpiresOn: time.Now().Add(c.life)}, c.err
}

func TestTokenCache_ReusesTokenUntilItIsOld(t *testing.T) {
	t.Parallel()

	for life, reuse := range map[time.Duration]time.Duration{time.Hour: 5 * time.Minute, 6 * time.Minute: time.Minute} {
		synctest.Test(t, func(t *testing.T) {
			source := &slowCredential{life: life}
			cache := &tokenCache{source: source}
			callsAfter := func(wait time.Duration) int {
				<-time.After(wait)

				_, err := cache.GetToken(t.Context(), policy.TokenRequestOptions{})
				require.NoError(t, err)

				return int(source.calls.Load())
			}

			require.Equal(t, 1, callsAfter(0))
			require.Equal(t, 1, callsAfter(reuse-time.Second))
			require.Equal(t, 2, callsAfter(time.Second))
		})
	}
}

// The SDK cannot cancel a request for a token, so a stop takes as long as the last of these calls.
func TestTokenCache_SharesFailure(t *testing.T) {
	t.Parallel()

	synctest.Test(t, func(t *testing.T) {
		cache := &tokenCache{source: &slowCredential{err: io.EOF}}
		began := time.Now()

		var links sync.WaitGroup
		for range 32 {
			links.Go(func() {
				_, err := cache.GetToken(t.Context(), policy.TokenRequestOptions{})
				assert.ErrorIs(t, err, io.EOF)
			})
		}

		links.Wait()
		require.Equal(t, time.Second, time.Since(began))
	})
}

// The monitor opens a client for each hub that anyone asks about, and the namespace rejects most of them.
func TestShareTokens_OutlastsRejections(t *testing.T) {
	t.Parallel()

	synctest.Test(t, func(t *testing.T) {
		source := &slowCredential{life: time.Hour}
		shared := ShareTokens(source)

		for range 10 {
			own := &tokenCache{source: shared}
			_, err := own.GetToken(t.Context(), policy.TokenRequestOptions{})
			require.NoError(t, err)
			own.forget()
		}

		require.EqualValues(t, 1, source.calls.Load())
	})
}

// A program moves to an Azure identity, and its setting still holds the connection string.
func TestNewClient_RefusesConnectionStringAsName(t *testing.T) {
	t.Parallel()

	//nolint:gosec // It is no real key.
	const secret = "Endpoint=sb://shop.invalid/;SharedAccessKeyName=listen;SharedAccessKey=canary"

	requireRefused := func(_ *Client, err error) {
		t.Helper()
		require.ErrorIs(t, err, tenure.ErrInvalidArgument)
		require.NotContains(t, err.Error(), "canary")
	}

	requireRefused(NewClient(secret, "orders", "billing", &slowCredential{}, nil))
	requireRefused(NewClient("shop.invalid", secret, "billing", &slowCredential{}, nil))
	requireRefused(NewClientFromConnectionString(secret, "orders", secret, nil))
}
