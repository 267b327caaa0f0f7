package auth

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
)

// A file with only a comment revokes all tokens. An empty file does not, because it may be in the middle of a rewrite.
func TestTokens_ReloadedFromFile(t *testing.T) {
	t.Parallel()
	token := strings.Repeat("x", minLength)
	file := filepath.Join(t.TempDir(), "tokens")
	write := func(text string) { require.NoError(t, os.WriteFile(file, []byte(text), 0o600)) }
	write("\ufeff# clients\r\n\nann " + token + "\r\n")
	latest, err := Files{Tokens: file}.OpenTokens(zap.NewNop())
	require.NoError(t, err)
	require.Equal(t, "ann", latest().Name(token))
	require.Empty(t, latest().Name(token+"x"))
	require.Empty(t, latest().Name(""))
	write("")
	require.Equal(t, "ann", latest().Name(token))
	write("# nobody at present\n")
	require.Empty(t, latest().Name(token))
	_, err = Files{Tokens: file}.OpenTokens(zap.NewNop())
	require.ErrorContains(t, err, "has no token")
}
