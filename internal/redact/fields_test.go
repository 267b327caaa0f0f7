package redact

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// printedSecrets has § in the place of each secret.
func printedSecrets() []string {
	return []string{
		// curl -v
		"> Authorization: Bearer §\r\n> Accept: */*",
		"> Proxy-Authorization: Basic §",
		"> X-Api-Key: §",
		"> Ocp-Apim-Subscription-Key: §",
		"* [HTTP/2] [1] [authorization: Bearer §]",
		`curl -H "PRIVATE-TOKEN: §" https://git.example`,

		// JSON and YAML
		`{"client_secret":"§","expires_in":3600}`,
		"{\n  \"accessToken\" : \"§\"\n}",
		`{"Authorization":["Bearer §"],"Accept":["*/*"]}`,
		"db:\n  password: §\n  user: ann",

		// Python
		`headers={'X-Api-Key': '§', 'Accept': '*/*'}`,
		`{b'authorization': b'Token §'}`,
		`send: b'GET / HTTP/1.1\r\nAuthorization: Bearer §\r\n\r\n'`,
		`Request(authorization='§')`,

		// Node
		`{ user: 'ann', password: '§', apiKey: '§' }`,
		`Map(1) { 'x-api-key' => '§' }`,

		// Java
		`{Accept=[*/*], Authorization=[Basic §]}`,
		`{Authorization=Bearer §, Accept=*/*}`,
		`[Accept:"*/*", X-Auth-Token:"§"]`,

		// Go
		`map[Accept:[*/*] Authorization:[Bearer §] X-Api-Key:[§]]`,
		`http.Header{"X-Api-Key":[]string{"§"}}`,
		`{User:ann Password:§ Port:5432}`,
		`main.Config{ClientSecret:"§"}`,
	}
}

// requireHidden checks a text as it is, and within one and two levels of JSON.
func requireHidden(t *testing.T, form, secret string) {
	t.Helper()
	text, want := strings.ReplaceAll(form, "§", secret), strings.ReplaceAll(form, "§", mask)

	for range 3 {
		assert.Equal(t, want, Text(text))
		text, want = logged(t, text), logged(t, want)
	}
}

// logged returns a line of a JSON log.
func logged(t *testing.T, text string) string {
	t.Helper()

	var line strings.Builder
	encoder := json.NewEncoder(&line)
	encoder.SetEscapeHTML(false)
	require.NoError(t, encoder.Encode(map[string]string{"error": text, "level": "warn"}))

	return strings.TrimSpace(line.String())
}

func TestText_RedactsHeadersAndObjects(t *testing.T) {
	t.Parallel()

	for _, form := range printedSecrets() {
		requireHidden(t, form, "eyJhbGciOi.J9x-y_z+/0==")
		assert.Equal(t, strings.ReplaceAll(form, "§", mask), Text(strings.ReplaceAll(form, "§", "sesame")))
	}
}

func TestText_RedactsRandomWordsInSentencesAndLists(t *testing.T) {
	t.Parallel()

	for _, form := range []string{
		"invalid token: § (expired)", "sent Bearer § twice", `[(b'x-api-key', b'§')]`, `[ 'X-Api-Key', '§', 'Accept' ]`,
	} {
		requireHidden(t, form, "madeUp0123456789")
		requireHidden(t, form, "YWxhZGRpbjpvcGVu")
	}
}

func TestText_RedactsValuesOfSeveralWords(t *testing.T) {
	t.Parallel()

	requireHidden(t, "> Cookie: §\n> Accept: */*", "theme=dark; session=abc")
	requireHidden(t, "Authorization: SharedKey §", "shop:abc")
	requireHidden(t, `{"password":"§","user":"ann"}`, `, open \"sesame\" now`)
}

func TestText_KeepsOrdinaryErrors(t *testing.T) {
	t.Parallel()

	for _, text := range []string{
		"get token: context deadline exceeded",
		"token: expired",
		"read secret: /run/secrets/db1: permission denied",
		`refresh token: Post "https://login.example/oauth2/token": EOF`,
		"get token: AADSTS7000215: Invalid client secret provided",
		"DefaultAzureCredential: failed to acquire a token",
		"get secret: AccessDeniedException",
		"authorization: bearer token missing",
		"authorization: token expired",
		"invalid password: too short",
		"SyntaxError: Unexpected token: 'else'",
		"dial tcp token:8080: connection refused",
		"pull registry.example/secret:latest",
		"fencing token: 123456789012",
		"missing fields: ['password', 'username']",
		`{"token":null,"secret":{"name":"db"},"password":"","fencing_token":4711,"partition_key":"eu1234567"}`,
		`{"error":"bad token:","field":"password","next":1}`,
	} {
		requireHidden(t, text, "")
	}

	const endsWithName = `{"hint":"set password=","next":1}`
	require.JSONEq(t, endsWithName, Text(endsWithName))
}

// A search in quadratic time would not end before the test's timeout.
func TestFindFields_TakesLinearTime(t *testing.T) {
	t.Parallel()

	pieces := []string{"token:", "token=", "token: ", `token:"`, `'token',`, "cookie:a=", "Bearer ", `\`, " ", "a"}
	for _, piece := range pieces {
		text := "token:" + strings.Repeat(piece, 1<<20/len(piece)) + ":"
		findFields(text)
		findBearers(text)
	}
}

func FuzzText_KeepsJSONValid(f *testing.F) {
	for _, form := range printedSecrets() {
		f.Add(strings.ReplaceAll(form, "§", `a1\"b'cdefg`))
	}

	f.Fuzz(func(t *testing.T, text string) {
		for _, line := range []string{text, logged(t, text), logged(t, logged(t, text))} {
			if hidden := Text(line); json.Valid([]byte(line)) {
				require.True(t, json.Valid([]byte(hidden)), "%s became %s", line, hidden)
			}
		}
	})
}

func BenchmarkText_WithoutSecrets(b *testing.B) {
	const line = `{"level":"info","time":"2026-05-04T10:11:12.131Z","message":"partition claimed",` +
		`"group":"local/orders/billing","owner_id":"billing-7d9f8-x2k4q","partition":"12","error":"dial tcp: timeout"}`

	for b.Loop() {
		Text(line)
	}
}
