package monitor

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/tenure-go/tenure"
	"github.com/tenure-go/tenure/cmd/tenure/internal/auth"
	"github.com/tenure-go/tenure/internal/groups"
	"github.com/tenure-go/tenure/internal/testkit/groupstest"
)

const token = "0123456789abcdef0123"

// served is a page on which ann can make changes.
type served struct {
	*httptest.Server

	logins string // their file
}

func pageOf(t *testing.T, w *watched) served {
	t.Helper()
	file := filepath.Join(t.TempDir(), "tokens")
	text := "# the platform team\nann " + token + "\n\nbob " + strings.Repeat("b", 20) + "\n"
	require.NoError(t, os.WriteFile(file, []byte(text), 0o600))
	tokens, err := auth.Files{Tokens: file}.OpenTokens(zap.NewNop())
	require.NoError(t, err)
	page := Page{
		Groups: w.page.Groups, Pulse: w.page.Pulse, Store: w.store.Store, Read: tenure.ParseGroup,
		Logins: &Logins{Tokens: tokens, Log: zap.NewNop()}, AllowChanges: true,
	}
	server := httptest.NewServer(page.Handler())
	t.Cleanup(server.Close)
	return served{server, file}
}

// changeOf returns ann's request for a change.
func (s served) changeOf(ctx context.Context, t *testing.T, body string) *http.Request {
	t.Helper()
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, s.URL+"/change", strings.NewReader(body))
	require.NoError(t, err)
	request.Header.Set("Content-Type", "application/json")
	request.Header.Set("Authorization", "Bearer "+token)
	return request
}

func (s served) change(t *testing.T, body string, headers ...string) (status int, answer string) {
	t.Helper()
	request := s.changeOf(t.Context(), t, body)
	for i := 0; i < len(headers); i += 2 {
		request.Header.Set(headers[i], headers[i+1])
	}
	response, err := http.DefaultClient.Do(request)
	require.NoError(t, err)
	defer response.Body.Close() //nolint:errcheck // It was only read.
	text, err := io.ReadAll(response.Body)
	require.NoError(t, err)
	return response.StatusCode, string(text)
}

// A change on the page has the same effect as the command, and records the operator's name.
func TestChange_MatchesCommand(t *testing.T) {
	w := watch(t, &fakeHub{})
	w.put("control/partitions", `{"partitions":["0","1"]}`)
	w.put("member/a", `{"owner_id":"a","instance":"1"}`)
	w.put("member/b", `{"owner_id":"b","instance":"2"}`)
	w.put("ownership/0", `{"owner_id":"a"}`)
	await := func(is func(*groups.Snapshot) bool) *groups.Snapshot {
		t.Helper()
		require.Eventually(t, func() bool {
			v := w.page.Groups.Of(hubGroup)
			return v != nil && is(v.Snapshot)
		}, time.Minute, time.Millisecond)
		return w.page.Groups.Of(hubGroup).Snapshot
	}
	await(func(s *groups.Snapshot) bool { return len(s.Members) == 2 && len(s.Ownerships) == 1 })
	page := pageOf(t, w)
	change := func(rest string) (int, string) {
		t.Helper()
		return page.change(t, `{"group":"`+hubGroup.String()+`",`+rest+`}`)
	}
	accept := func(rest string) {
		t.Helper()
		status, answer := change(rest)
		require.Equal(t, http.StatusOK, status, answer)
	}

	accept(`"action":"drain","names":["a"],"reason":"bad disk","seconds":600`)
	s := await(func(s *groups.Snapshot) bool { return len(s.Controls.Drained) == 1 })
	require.Equal(t, "ann", s.Controls.Drained["a"].SetBy)
	require.Equal(t, "bad disk", s.Controls.Drained["a"].Reason)
	require.WithinDuration(t, time.Now().Add(10*time.Minute), s.Controls.Drained["a"].ExpiresAt, time.Minute)
	accept(`"action":"uncordon","names":["a"]`)
	await(func(s *groups.Snapshot) bool { return len(s.Controls.Drained) == 0 })
	accept(`"action":"pause","names":["1"]`)
	await(func(s *groups.Snapshot) bool { return len(s.Controls.Paused) == 1 })
	accept(`"action":"resume","names":["1"]`)
	await(func(s *groups.Snapshot) bool { return len(s.Controls.Paused) == 0 })
	accept(`"action":"pin","names":["1"],"owner_id":"b"`)
	s = await(func(s *groups.Snapshot) bool { return len(s.Controls.Pinned) == 1 })
	require.Equal(t, "b", s.Controls.Pinned["1"].OwnerID)
	accept(`"action":"unpin","names":["1"]`)
	await(func(s *groups.Snapshot) bool { return len(s.Controls.Pinned) == 0 })
	accept(`"action":"release","names":["0"],"owner":"a"`)
	s = await(func(s *groups.Snapshot) bool { return len(s.Controls.Excluded) == 1 })
	require.NotEmpty(t, s.Controls.Excluded["0"]["a"].SetBy)

	before, err := w.client.Get(t.Context(), "x")
	require.NoError(t, err)
	for rest, words := range map[string]string{
		`"action":"release","names":["0"],"owner":"b"`:                                          "has moved",
		`"action":"release","names":["9"]`:                                                      `no partition "9"`,
		`"action":"drain","names":["c"]`:                                                        `no member "c"`,
		`"action":"pin","names":["1"],"owner_id":"c"`:                                           `no member "c"`,
		`"action":"delete","names":["1"]`:                                                       `no action "delete"`,
		`"action":"pause","names":["1"],"seconds":-1`:                                           "up to a year",
		`"action":"pause","names":["1"],"user":"root"`:                                          "cannot be decoded",
		`"action":"pause","names":["1"],"reason":"` + strings.Repeat("x", maxChangeBytes) + `"`: "cannot be decoded",
	} {
		status, answer := change(rest)
		require.GreaterOrEqual(t, status, 400)
		require.Less(t, status, 500, answer)
		require.Contains(t, answer, words)
	}
	after, err := w.client.Get(t.Context(), "x")
	require.NoError(t, err)
	require.Equal(t, before.Header.Revision, after.Header.Revision, "rejected requests change nothing")
}

// A change that is cancelled during the request to etcd is undone.
func TestChange_UndoneWhenCanceled(t *testing.T) {
	w := watch(t, &fakeHub{})
	w.put("member/a", `{"owner_id":"a","instance":"1"}`)
	require.Eventually(t, func() bool { return w.page.Groups.Of(hubGroup) != nil }, time.Minute, time.Millisecond)
	committed := make(chan struct{})
	var once sync.Once
	loseResponse := func(
		ctx context.Context, method string, request, answer any, conn *grpc.ClientConn, invoke grpc.UnaryInvoker,
		options ...grpc.CallOption,
	) error {
		err := invoke(ctx, method, request, answer, conn, options...)
		if strings.HasSuffix(method, "/Txn") {
			once.Do(func() {
				close(committed)
				<-ctx.Done()
				err = ctx.Err()
			})
		}
		return err
	}
	client, err := clientv3.New(clientv3.Config{
		Endpoints: w.client.Endpoints(), DialOptions: []grpc.DialOption{grpc.WithChainUnaryInterceptor(loseResponse)},
	})
	require.NoError(t, err)
	defer client.Close() //nolint:errcheck // It is not used any more.
	w.store, err = groupstest.New(client, nil, nil)
	require.NoError(t, err)
	page := pageOf(t, w)
	ctx, cancel := context.WithCancel(t.Context())
	go func() {
		<-committed
		cancel()
	}()
	request := page.changeOf(ctx, t, `{"group":"`+hubGroup.String()+`","action":"drain","names":["a"]}`)
	_, err = http.DefaultClient.Do(request) //nolint:bodyclose // There is none.
	require.ErrorIs(t, err, context.Canceled)
	page.Close() // It waits for the request.
	found, err := w.client.Get(t.Context(), "/tenure/v1/"+hubGroup.String()+"/control/drain/", clientv3.WithPrefix())
	require.NoError(t, err)
	require.Empty(t, found.Kvs)
}

// Changes require authentication. Other sites cannot act through the browser of an authenticated operator.
func TestChange_RejectsAnonymousAndCrossSiteRequests(t *testing.T) {
	w := watch(t, &fakeHub{})
	w.put("control/partitions", `{"partitions":["0"]}`)
	page := pageOf(t, w)
	body := `{"group":"` + hubGroup.String() + `","action":"pause","names":["0"]}`
	for name, test := range map[string]struct {
		status  int
		headers []string
	}{
		"no login":           {http.StatusUnauthorized, []string{"Authorization", ""}},
		"a wrong token":      {http.StatusUnauthorized, []string{"Authorization", "Bearer " + token + "4"}},
		"a part of a token":  {http.StatusUnauthorized, []string{"Authorization", "Bearer " + token[:19]}},
		"another site":       {http.StatusForbidden, []string{"Sec-Fetch-Site", "cross-site"}},
		"a neighbouring one": {http.StatusForbidden, []string{"Sec-Fetch-Site", "same-site"}},
		"an old browser":     {http.StatusForbidden, []string{"Origin", "https://example.com"}},
		"a form":             {http.StatusBadRequest, []string{"Content-Type", "text/plain"}},
	} {
		t.Run(name, func(t *testing.T) {
			status, answer := page.change(t, body, test.headers...)
			require.Equal(t, test.status, status, answer)
		})
	}
	require.NoError(t, os.WriteFile(page.logins, []byte("# nobody at present"), 0o600))
	status, answer := page.change(t, body)
	require.Equal(t, http.StatusUnauthorized, status, "a revoked login: %s", answer)
	found, err := w.store.Watch(t.Context(), hubGroup, nil)
	require.NoError(t, err)
	defer found.Close()
	require.Empty(t, found.Snapshot().Controls.Paused)
}

func TestAuth_ValidatesTokenFile(t *testing.T) {
	for text, words := range map[string]string{
		"":                    "has no token",
		"ann":                 "line 1 of",
		"# x\nann short":      "fewer than 20 characters",
		"ann " + token + " x": "has 3 words",
	} {
		file := filepath.Join(t.TempDir(), "tokens")
		require.NoError(t, os.WriteFile(file, []byte(text), 0o600))
		_, err := auth.Files{Tokens: file}.OpenTokens(zap.NewNop())
		require.ErrorContains(t, err, words)
		require.NotContains(t, err.Error(), token)
	}
}
