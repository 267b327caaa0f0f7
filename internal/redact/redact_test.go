package redact

import (
	"encoding/json"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// The secrets here are made up.
const (
	key        = "q7Rk/2mXw+ZtP9vB4nLs8YcD1fGh6JkE3uAo5Ti0xWM="
	connection = "Endpoint=sb://shop.servicebus.windows.net/;SharedAccessKeyName=listen;SharedAccessKey=" + key
	pem        = "-----BEGIN PRIVATE KEY-----\nMIGHAgEAMBMGByqGSM49AgEG\nCCqGSM49AwEHBG0wawIB\n-----END PRIVATE KEY-----\n"
)

// Secrets are recognized by their form, and the rest of the text stays.
func TestText_RedactsSecrets(t *testing.T) {
	t.Parallel()
	const begin, end = "-----BEGIN PRIVATE KEY-----", "-----END PRIVATE KEY-----\n"
	const encrypted = `\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC,00\n\nMIGHAgEA\n`
	for text, want := range map[string]string{ //nolint:gosec // The secrets are made up.
		"dial " + connection + " failed":                    "dial " + connection[:len(connection)-len(key)] + "*** failed",
		"postgres://ann:open-sesame@db:5432/orders refused": "postgres://ann:***@db:5432/orders refused",
		"host=db password=open-sesame user=ann":             "host=db password=*** user=ann",
		`host=db password='open sesame' user=ann`:           `host=db password='***' user=ann`,
		"GET https://x.example/c?sv=1&sig=abc%2Bdef&se=2":   "GET https://x.example/c?sv=1&sig=***&se=2",
		"cannot parse " + pem:                               "cannot parse " + begin + "***" + end,
		`{"error":"\"` + begin + `\nMIGH\""}`:               `{"error":"\"` + begin + `***\""}`,
		begin + "Proc-Type: 4 token=a-b":                    begin + "***-Type: 4 token=***",
		begin + encrypted + end:                             begin + "***" + end,
	} {
		require.Equal(t, want, Text(text))
	}
	const harmless = `unexpected token "}" at http://db:5432/x, key=orders/1, signed by ann@shop`
	require.Equal(t, harmless, Text(harmless))
	for _, text := range []string{connection, `password="open-sesame"`, `password='open-sesame'`, pem} {
		line, err := json.Marshal(map[string]string{"error": text})
		require.NoError(t, err)
		hidden := Text(string(line))
		require.True(t, json.Valid([]byte(hidden)), hidden)
		require.NotContains(t, hidden, "sesame")
		require.NotContains(t, hidden, key)
		require.NotContains(t, hidden, "MIGH")
	}
}

// The environment's secrets are hidden wherever they appear, even in part.
func TestEnvironment_HidesSecrets(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "token")
	require.NoError(t, os.WriteFile(file, []byte("token-of-monday\n"), 0o600))
	e := NewEnvironment([]string{
		"HUB=" + connection, "DB_PASSWORD=open-sesame", "MYSQL_DSN=ann:hunter2@tcp(db)/orders", "TLS_KEY=" + pem,
		"API_TOKEN_FILE=" + file, "SORT_KEY=created_at", "PIN_SECRET=1234", "PWD=/srv/billing", "REGION=westeurope",
	})
	for text, want := range map[string]string{
		"the key " + key + " is wrong":                  "the key *** is wrong",
		"the key " + key[:20] + "...":                   "the key ***...",
		"the key " + key[:20] + "\n  " + key[20:]:       "the key ***",
		"the key " + key[:4] + "\n" + key[4:] + " ends": "the key *** ends",
		"?key=" + url.QueryEscape(key) + "&x":           "?key=***&x",
		"login with open-sesame failed":                 "login with *** failed",
		"login with hunter2 failed":                     "login with *** failed",
		"MIGHAgEAMBMGByqGSM49AgEG":                      "***",
		"the token token-of-monday has expired":         "the token *** has expired",
		"password=another":                              "password=***",
		"":                                              "",
	} {
		require.Equal(t, want, e.Hide(text))
	}
	for _, harmless := range []string{
		"no column created_at in westeurope, exit status 1234 in /srv/billing",
		"sb://shop.servicebus.windows.net does not respond, policy listen",
	} {
		require.Equal(t, harmless, e.Hide(harmless))
	}
	require.NoError(t, os.WriteFile(file, []byte("token-of-tuesday\n"), 0o600))
	e.Reread()
	require.Equal(t, "neither *** nor ***", e.Hide("neither token-of-monday nor token-of-tuesday"))
	require.Equal(t, "***", e.Hide(strings.Repeat(key, 100)))
}

func TestText_RedactsUnusualSpellings(t *testing.T) {
	t.Parallel()

	for text, want := range map[string]string{ //nolint:gosec // The secrets are made up.
		"postgres://ann:open/sesame+1@db/shop":        "postgres://ann:***@db/shop",
		"postgres://ann:/open@sesame@db/shop":         "postgres://ann:***@db/shop",
		"postgres://ann@server:123456@db/shop":        "postgres://ann@server:***@db/shop",
		"Server=db;User Id=ann;Password = sesame;A=1": "Server=db;User Id=ann;Password = ***;A=1",
		"https://api.example/v1?api-key=sesame&a=1":   "https://api.example/v1?api-key=***&a=1",
		"https://api.example/v1?key=sesame":           "https://api.example/v1?key=***",
		"https://api/v1?a=1&subscription-key=sesame":  "https://api/v1?a=1&subscription-key=***",
	} {
		require.Equal(t, want, Text(text))
	}

	for _, harmless := range []string{"http://api:8080/users/ann@shop", "http://[::1]:8080/users/ann@shop"} {
		require.Equal(t, harmless, Text(harmless))
	}
}

func TestEnvironment_HidesWholeValueOfSecretVariable(t *testing.T) {
	t.Parallel()

	for _, name := range []string{"DB_PASSWORD", "API_KEY"} {
		for _, value := range []string{"x7:Qp@sesame91k", "sesame;token=1", `op"en"se"same`, "zzzzzzzz", "/open/sesame"} {
			e := NewEnvironment([]string{name + "=" + value})
			require.Equal(t, "error: *** failed", e.Hide("error: "+value+" failed"), "%s=%s", name, value)
		}
	}
}

// Each eight characters of a secret in a variable are hidden wherever they occur.
func TestEnvironment_KeepsQueryKeysThatAreNotSecret(t *testing.T) {
	t.Parallel()
	e := NewEnvironment([]string{
		"DATABASE_URL=postgres://db/shop?sslkey=/etc/postgres/certs/client.key",
		"QUEUE_URL=amqp://mq/?routing_key=invoices.created",
	})

	const text = "postgres: insert into invoices: open /etc/postgres/certs/ca.crt: permission denied"
	require.Equal(t, text, e.Hide(text))
}
