package monitor

import (
	"crypto/tls"
	"errors"
	"net/http"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/tenure-go/tenure/cmd/tenure/internal/auth"
	"github.com/tenure-go/tenure/cmd/tenure/internal/background"
)

// failureDelay slows down clients that guess tokens.
const failureDelay = time.Second

var errNoLogin = errors.New("log in first: with a token, or with a client certificate")

// Logins authenticates operators with one of the Tokens or with a client certificate. The operator's name is the
// token's name or the certificate's common name. Either Tokens or TLS may be nil.
type Logins struct {
	Tokens func() auth.Tokens
	TLS    *tls.Config // the server's configuration

	Log *zap.Logger
}

// name authenticates a request and returns the operator's name.
func (l *Logins) name(request *http.Request) (string, error) {
	if secret, given := strings.CutPrefix(request.Header.Get("Authorization"), "Bearer "); given && l.Tokens != nil {
		if name := l.Tokens().Name(secret); name != "" {
			return name, nil
		}

		background.Pause(request.Context(), failureDelay)
		return "", errors.New("the token is unknown")
	}

	if request.TLS != nil && len(request.TLS.VerifiedChains) > 0 {
		// A browser keeps its connection open. If the CA has been replaced since the handshake, the operator would
		// otherwise keep access.
		if err := l.TLS.VerifyConnection(*request.TLS); err != nil {
			return "", err //nolint:wrapcheck // The error is complete.
		}

		if name := request.TLS.VerifiedChains[0][0].Subject.CommonName; name != "" {
			return name, nil
		}

		return "", errors.New("the client certificate has no common name")
	}

	return "", errNoLogin
}
