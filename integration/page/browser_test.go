//go:build integration

package page

import (
	"bufio"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net/http"
	"os/exec"
	"regexp"
	"syscall"
	"testing"
	"time"

	"github.com/gorilla/websocket"
	"github.com/stretchr/testify/require"

	"github.com/tenure-go/tenure/integration/testkit"
)

// browserPage is a page in a headless Chromium, which the test controls through the DevTools protocol. Use it only in
// the test's own goroutine.
type browserPage struct {
	tb         testing.TB
	browser    string // host and port of the DevTools server
	connection *websocket.Conn
	calls      int
}

var listening = regexp.MustCompile(`DevTools listening on ws://([^/]+)/`)

// openPage opens a page in a new browser, which exits when the test ends. It fails the test if Chromium is missing.
func openPage(tb testing.TB, url string) *browserPage {
	tb.Helper()
	program := ""
	for _, name := range []string{"chromium", "chromium-browser", "google-chrome"} {
		if path, err := exec.LookPath(name); err == nil {
			program = path
			break
		}
	}
	if program == "" {
		tb.Fatal("Chromium is not installed")
	}
	command := testkit.Command(program, "--headless=new", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage",
		"--hide-scrollbars", "--no-first-run", "--disable-background-timer-throttling", "--disable-renderer-backgrounding",
		"--remote-debugging-port=0", "--remote-allow-origins=*",
		"--user-data-dir="+tb.TempDir(), "about:blank")
	command.SysProcAttr.Setpgid = true
	log, err := command.StderrPipe()
	require.NoError(tb, err)
	require.NoError(tb, command.Start())
	lines := bufio.NewScanner(log)
	tb.Cleanup(func() {
		_ = syscall.Kill(-command.Process.Pid, syscall.SIGKILL) // the whole process group
		// Wait until the last process has exited, because they all write to the test's directory.
		for lines.Scan() {
		}
		_ = command.Wait()
	})
	address := ""
	for address == "" && lines.Scan() {
		if found := listening.FindStringSubmatch(lines.Text()); found != nil {
			address = found[1]
		}
	}
	require.NotEmpty(tb, address, "Chromium prints no DevTools address")
	p := &browserPage{tb: tb, browser: address}
	return p.Tab(url)
}

// Tab opens an address in another tab of the same browser.
func (p *browserPage) Tab(url string) *browserPage {
	p.tb.Helper()
	request, err := http.NewRequestWithContext(p.tb.Context(), http.MethodPut, "http://"+p.browser+"/json/new", nil)
	require.NoError(p.tb, err)
	response, err := http.DefaultClient.Do(request)
	require.NoError(p.tb, err)
	defer response.Body.Close() //nolint:errcheck // Nothing was written.
	var target struct {
		URL string `json:"webSocketDebuggerUrl"` //nolint:tagliatelle // Chromium defines the name.
	}
	require.NoError(p.tb, json.NewDecoder(response.Body).Decode(&target))
	tab := &browserPage{tb: p.tb, browser: p.browser}
	tab.connection, _, err = websocket.DefaultDialer.Dial(target.URL, nil) //nolint:bodyclose // The response has no body.
	require.NoError(p.tb, err)
	p.tb.Cleanup(func() { _ = tab.connection.Close() })
	tab.Go(url)
	return tab
}

// Call calls a method of the DevTools protocol and decodes its result into into, unless that is nil.
func (p *browserPage) Call(method string, params map[string]any, into any) {
	p.tb.Helper()
	p.calls++
	require.NoError(p.tb, p.connection.WriteJSON(map[string]any{"id": p.calls, "method": method, "params": params}))
	require.NoError(p.tb, p.connection.SetReadDeadline(time.Now().Add(time.Minute)))
	for {
		var response struct {
			ID     int
			Result json.RawMessage
			Error  *struct{ Message string }
		}
		require.NoError(p.tb, p.connection.ReadJSON(&response))
		if response.ID != p.calls {
			continue // an event
		}
		require.Nil(p.tb, response.Error, "%s: %+v", method, response.Error)
		if into != nil {
			require.NoError(p.tb, json.Unmarshal(response.Result, into))
		}
		return
	}
}

// Go opens an address in the page.
func (p *browserPage) Go(url string) {
	p.tb.Helper()
	p.Call("Page.navigate", map[string]any{"url": url}, nil)
}

// Run evaluates a JavaScript expression, waits if its value is a promise, and decodes the value into into, unless that
// is nil.
func (p *browserPage) Run(expression string, into any) {
	p.tb.Helper()
	var response struct {
		Result           struct{ Value json.RawMessage }
		ExceptionDetails json.RawMessage
	}
	p.Call("Runtime.evaluate", map[string]any{
		"expression": expression, "returnByValue": true, "awaitPromise": true, "userGesture": true,
	}, &response)
	require.Empty(p.tb, response.ExceptionDetails, expression)
	if into != nil {
		require.NoError(p.tb, json.Unmarshal(response.Result.Value, into), expression)
	}
}

// Await waits until a JavaScript expression is true.
func (p *browserPage) Await(expression string) {
	p.tb.Helper()
	last := ""
	for end := time.Now().Add(30 * time.Second); time.Now().Before(end); {
		var ok bool
		// The page polls the expression. Polling from the test would keep the browser busy.
		p.Run(fmt.Sprintf(`new Promise((resolve) => {
			const end = Date.now() + 500;
			const poll = () => { let ok = false; try { ok = Boolean(%s); } catch {}
				if (ok || Date.now() > end) resolve(ok); else setTimeout(poll, 5); };
			poll();
		})`, expression), &ok)
		if ok {
			return
		}
	}
	p.Run("document.body.innerText", &last)
	require.Fail(p.tb, "the expression is still false", "%s\n%s", expression, last)
}

// Shows waits until the text of an element contains text.
func (p *browserPage) Shows(selector, text string) {
	p.tb.Helper()
	p.Await(fmt.Sprintf("document.querySelector(%q).innerText.includes(%q)", selector, text))
}

// Lacks waits until the text of an element does not contain text.
func (p *browserPage) Lacks(selector, text string) {
	p.tb.Helper()
	p.Await(fmt.Sprintf("!document.querySelector(%q).innerText.includes(%q)", selector, text))
}

// Open changes the fragment of the page's address.
func (p *browserPage) Open(fragment string) {
	p.tb.Helper()
	p.Run(fmt.Sprintf("location.hash = %q", fragment), nil)
}

// Click waits for an element, and clicks it.
func (p *browserPage) Click(selector string) {
	p.tb.Helper()
	p.Await(fmt.Sprintf("(document.querySelector(%q).click(), true)", selector))
}

// Reload loads the page again, and waits until it has its content.
func (p *browserPage) Reload() {
	p.tb.Helper()
	p.Call("Page.enable", map[string]any{}, nil)

	// The event may come before the response.
	p.calls++
	require.NoError(p.tb, p.connection.WriteJSON(map[string]any{"id": p.calls, "method": "Page.reload"}))

	for event := (struct{ Method string }{}); event.Method != "Page.loadEventFired"; {
		require.NoError(p.tb, p.connection.ReadJSON(&event))
	}

	p.Shows("#live", "live")
}

// Filter types a text into the page's filter.
func (p *browserPage) Filter(text string) {
	p.tb.Helper()

	// The previous view stays until the next one has loaded.
	p.Await(`document.querySelector(/^#\/[^?]/.test(location.hash) ? "#partitions .filter" : "#groups .filter")`)
	p.Press("/")
	p.Call("Input.insertText", map[string]any{"text": text}, nil)
}

// Press presses a key: a character, Tab, Enter or Escape.
func (p *browserPage) Press(key string) {
	p.tb.Helper()
	press := map[string]any{"type": "keyDown", "key": key}
	switch key {
	case "Tab":
		press["windowsVirtualKeyCode"] = 9
	case "Enter":
		press["windowsVirtualKeyCode"], press["text"] = 13, "\r"
	case "Escape":
		press["windowsVirtualKeyCode"] = 27
	default:
		press["text"] = key
	}
	p.Call("Input.dispatchKeyEvent", press, nil)
	p.Call("Input.dispatchKeyEvent", map[string]any{"type": "keyUp", "key": key}, nil)
}

// Look sets the size of the page and whether its user prefers dark colors.
func (p *browserPage) Look(width, height int, dark bool) {
	p.tb.Helper()
	scheme := "light"
	if dark {
		scheme = "dark"
	}
	p.Call("Emulation.setEmulatedMedia", map[string]any{
		"features": []map[string]any{{"name": "prefers-color-scheme", "value": scheme}},
	}, nil)
	p.Call("Emulation.setDeviceMetricsOverride", map[string]any{
		"width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 600,
	}, nil)
}

// Picture returns a screenshot of the page as a PNG.
func (p *browserPage) Picture() []byte {
	p.tb.Helper()
	var response struct{ Data string }
	p.Call("Page.captureScreenshot", map[string]any{"format": "png"}, &response)
	picture, err := base64.StdEncoding.DecodeString(response.Data)
	require.NoError(p.tb, err)
	return picture
}
