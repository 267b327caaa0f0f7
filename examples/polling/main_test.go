package main

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/tenure-go/tenure/consumer/tenuretest"
	"github.com/tenure-go/tenure/integration/testkit"
	"github.com/tenure-go/tenure/integration/testkit/child"
)

// asExample is the environment variable that makes the test binary run the example.
const asExample = "TENURE_TEST_POLLING"

func TestMain(m *testing.M) {
	if os.Getenv(asExample) != "" {
		main()
		return
	}
	goleak.VerifyTestMain(m)
}

func TestFollow_DeployInsidePageRepeatsNothing(t *testing.T) {
	t.Parallel()
	if testing.Short() {
		t.Skip("starts processes")
	}

	f := newFleet(t, map[string]contactPage{
		"":       {Contacts: []string{"a", "b"}, Next: "second"},
		"second": {Contacts: []string{"c", "d", "e", "f"}, Next: "third"},
		"third":  {Contacts: []string{"g"}, Next: "end"},
	})

	// The old process is in the middle of Anna's second page, and waits for the pages of the four other customers.
	answer := f.holdMailTo("d")
	old := f.start("old")
	f.await("the mail to d is in progress", func() bool { return slices.Contains(f.welcomed(), "d") })
	f.await("the other customers are idle", func() bool { return f.waiting.Load() == 4 })

	// The deploy begins. The process abandons its fetches, which shows that it drains. Only then does the CRM answer.
	require.NoError(t, old.Signal(syscall.SIGTERM))
	f.await("the old process drains", func() bool { return f.waiting.Load() == 0 })
	answer()

	// It finishes the page, and starts no other.
	require.Zero(t, old.Wait())
	assert.Equal(t, []string{"a", "b", "c", "d", "e", "f"}, f.welcomed())

	// The new process continues with the third page.
	f.start("new")
	f.await("all customers are idle", func() bool { return f.waiting.Load() == 5 })
	require.Equal(t, []string{"a", "b", "c", "d", "e", "f", "g"}, f.welcomed())
}

// Handling such a page would repeat its mails with each fetch.
func TestFetch_RejectsContactsWithoutNewCursor(t *testing.T) {
	t.Parallel()

	for _, next := range []string{"", "second"} {
		client := crmThatReturns(t, contactPage{Contacts: []string{"a"}, Next: next})

		_, err := client.fetch(t.Context(), "anna", "second")
		require.ErrorContains(t, err, "no new cursor")
	}
}

func TestFetch_KeepsCursorAtEmptyLastPage(t *testing.T) {
	t.Parallel()

	page, err := crmThatReturns(t, contactPage{}).fetch(t.Context(), "anna", "second")

	require.NoError(t, err)
	require.Equal(t, "second", page.Next)
}

func crmThatReturns(t *testing.T, page contactPage) crm {
	t.Helper()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		assert.NoError(t, json.NewEncoder(w).Encode(page))
	}))
	t.Cleanup(server.Close)

	return crm{url: server.URL}
}

// fleet is the processes of the example, and their CRM. Only Anna has contacts. A fetch that finds none waits for as
// long as its client does.
type fleet struct {
	t     *testing.T
	env   []string
	pages map[string]contactPage // Anna's, by cursor

	waiting atomic.Int64 // fetches that have found no contacts

	mu    sync.Mutex
	mails []string                 // the contacts that were welcomed, in order
	held  map[string]chan struct{} // by contact: closed when the request for its mail may return
}

func newFleet(t *testing.T, pages map[string]contactPage) *fleet {
	t.Helper()
	f := &fleet{t: t, pages: pages, held: make(map[string]chan struct{})}

	api := http.NewServeMux()
	api.HandleFunc("GET /contacts", f.serveContacts)
	api.HandleFunc("POST /welcome", f.serveWelcome)
	server := httptest.NewServer(api)
	t.Cleanup(server.Close)

	f.env = []string{
		asExample + "=yes",
		"CRM_URL=" + server.URL,
		"TENURE_ENDPOINTS=" + tenuretest.Start(t, nil).Endpoint(),
		"TENURE_TTL=60s",
	}
	return f
}

func (f *fleet) serveContacts(w http.ResponseWriter, r *http.Request) {
	page, exists := f.pages[r.FormValue("cursor")]
	if exists && r.FormValue("customer") == "anna" {
		assert.NoError(f.t, json.NewEncoder(w).Encode(page))
		return
	}

	f.waiting.Add(1)
	defer f.waiting.Add(-1)
	<-r.Context().Done()
}

// serveWelcome sends the mail before it answers, so a client that gives up has still caused it.
func (f *fleet) serveWelcome(_ http.ResponseWriter, r *http.Request) {
	contact := r.FormValue("contact")

	f.mu.Lock()
	f.mails = append(f.mails, contact)
	answered, isHeld := f.held[contact]
	f.mu.Unlock()

	if isHeld {
		select {
		case <-answered:
		case <-r.Context().Done():
		}
	}
}

// holdMailTo delays the response for a contact's mail until answer is called.
func (f *fleet) holdMailTo(contact string) (answer func()) {
	f.mu.Lock()
	defer f.mu.Unlock()

	answered := make(chan struct{})
	f.held[contact] = answered
	return func() { close(answered) }
}

func (f *fleet) welcomed() []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clone(f.mails)
}

func (f *fleet) start(name string) *child.Process {
	f.t.Helper()

	command := testkit.Command(os.Args[0])
	command.Env = f.env
	stderr, err := command.StderrPipe()
	require.NoError(f.t, err)

	process, err := child.Start(name, command,
		child.Stream{From: stderr, Line: func(line []byte) { f.t.Logf("%s: %s", name, line) }})
	require.NoError(f.t, err)
	f.t.Cleanup(process.Kill)
	return process
}

// await waits until a condition holds. Its timeout only ends a test that hangs.
func (f *fleet) await(what string, holds func() bool) {
	f.t.Helper()
	require.Eventually(f.t, holds, 2*time.Minute, 10*time.Millisecond, what)
}
