package hubclient

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/Azure/azure-sdk-for-go/sdk/azcore"
	"github.com/Azure/azure-sdk-for-go/sdk/azcore/policy"
	"golang.org/x/sync/singleflight"
)

const (
	// tokenReuse is how long a token is reused at most.
	tokenReuse = 5 * time.Minute

	// tokenMargin is how long before its expiry a token is no longer reused. The SDK renews a link's token at most every
	// two minutes, so with an older one, the link could lapse although the credential has a new token.
	tokenMargin = 5 * time.Minute
)

// tokenCache reuses the tokens of a credential. The SDK (2.0.2) requests one for each query and link, always with the
// same options, and the credential of "az login" starts a process for each request.
type tokenCache struct {
	source azcore.TokenCredential
	latest atomic.Pointer[cachedToken] // nil if there is none

	// Concurrent callers share a failure too. The SDK cannot cancel them, so if they took turns, a stop would wait for one
	// failure per link.
	calls singleflight.Group
}

// ShareTokens returns a credential whose tokens several clients reuse. A rejection of one client does not discard them.
func ShareTokens(source azcore.TokenCredential) azcore.TokenCredential { //nolint:ireturn // Only the SDK uses it.
	return &tokenCache{source: source}
}

type cachedToken struct {
	token azcore.AccessToken
	until time.Time
}

// GetToken implements [azcore.TokenCredential].
func (c *tokenCache) GetToken(ctx context.Context, options policy.TokenRequestOptions) (azcore.AccessToken, error) {
	shared, err, _ := c.calls.Do("", func() (any, error) { return c.get(ctx, options) })
	token, _ := shared.(azcore.AccessToken)

	return token, err //nolint:wrapcheck // The SDK examines the credential's error.
}

func (c *tokenCache) get(ctx context.Context, options policy.TokenRequestOptions) (azcore.AccessToken, error) {
	if cached := c.latest.Load(); cached != nil && time.Now().Before(cached.until) {
		return cached.token, nil
	}

	token, err := c.source.GetToken(ctx, options)
	if err != nil {
		return token, err //nolint:wrapcheck // The SDK examines the credential's error.
	}

	// Round drops the monotonic clock, which stops while a laptop sleeps.
	reuse := min(tokenReuse, time.Until(token.ExpiresOn)-tokenMargin)
	c.latest.Store(&cachedToken{token: token, until: time.Now().Round(0).Add(reuse)})

	return token, nil
}

// forget drops a token that Event Hubs has rejected. The operator may have switched to another account since.
func (c *tokenCache) forget() { c.latest.Store(nil) }
