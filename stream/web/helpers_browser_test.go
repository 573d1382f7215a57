package web

import (
	"bufio"
	"bytes"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
)

var withBrowser = flag.Bool("browser", false, "drive the page with Chromium; needs chromedriver on the PATH")

// hangLimit is how long one step may take before it counts as a hang.
const hangLimit = 2 * time.Minute

// object is a JSON object of the WebDriver protocol.
type object = map[string]any

// browser is a WebDriver session with headless Chromium.
type browser struct {
	t       *testing.T
	client  *http.Client
	session string // its address
}

// heldTimer runs before the page's script. That waits a hundred times as long as an answer took, which can be minutes
// on a loaded machine. So its wait is noted, and ends when the test waits for something; the rest of a refresh is the
// page's own. This also keeps a link from moving away under a click.
const heldTimer = `{
	let pending = null;
	window.waits = [];
	window.setTimeout = (f, millis) => {
		waits.push({asked: millis, told: Number(document.body.dataset.refresh)});
		window.isRefreshing = false;
		pending = f;
	};
	window.endWait = () => {
		if (!pending) return;
		window.isRefreshing = true;
		pending();
		pending = null;
	};
}`

func startBrowser(t *testing.T) *browser {
	if !*withBrowser {
		t.Skip("needs -browser")
	}
	b := &browser{t: t, client: &http.Client{Timeout: hangLimit, Transport: &http.Transport{DisableKeepAlives: true}}}
	b.session = startDriver(t) + "/session"

	args := strings.Fields(`--headless --disable-gpu --disable-quic --no-first-run --disable-background-networking
		--disable-component-update --disable-sync --disable-dev-shm-usage --no-proxy-server --hide-scrollbars`)
	args = append(args, "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1")
	if os.Geteuid() == 0 {
		args = append(args, "--no-sandbox") // Chromium has none for root
	}
	var started struct{ SessionID string }
	kit.Check(t, b.call("POST", "", object{"capabilities": object{"alwaysMatch": object{
		"pageLoadStrategy":   "none", // a search is a page that is still loading
		"timeouts":           object{"script": hangLimit.Milliseconds()},
		"goog:chromeOptions": object{"args": args},
		"goog:loggingPrefs":  object{"browser": "WARNING"},
	}}}, &started))
	b.session += "/" + started.SessionID
	t.Cleanup(func() { kit.Check(t, b.call("DELETE", "", nil, nil)) })
	b.devTools("Page.addScriptToEvaluateOnNewDocument", object{"source": heldTimer})
	return b
}

// startDriver runs chromedriver until the test ends, and returns its address.
func startDriver(t *testing.T) string {
	// It picks a port that is free on ::1, and exits if another program has that port on 127.0.0.1.
	for range 3 {
		if address := tryDriver(t); address != "" {
			return address
		}
	}
	t.Fatal("chromedriver has not started")
	return ""
}

// tryDriver is one attempt of startDriver. It returns "" if chromedriver exits.
func tryDriver(t *testing.T) string {
	// Not t.TempDir, which fails the test if a process of Chromium still writes while it exits.
	tmp := kit.Must(os.MkdirTemp("", "browser"))(t)
	driver := exec.Command("chromedriver", "--port=0")
	driver.Env = append(os.Environ(), "TMPDIR="+tmp, "XDG_CONFIG_HOME="+tmp, "XDG_CACHE_HOME="+tmp)
	output := kit.Must(driver.StdoutPipe())(t)
	t.Cleanup(func() { _ = os.RemoveAll(tmp) })
	kit.Check(t, driver.Start())
	t.Cleanup(func() {
		_ = driver.Process.Kill()
		_ = driver.Wait() // reports the kill
	})

	started := regexp.MustCompile(`started successfully on port (\d+)`)
	for lines := bufio.NewScanner(output); lines.Scan(); {
		if port := started.FindStringSubmatch(lines.Text()); port != nil {
			go io.Copy(io.Discard, output)
			return "http://127.0.0.1:" + port[1]
		}
		t.Log(lines.Text())
	}
	return ""
}

// call sends a command, and decodes its value into result unless that is nil.
func (b *browser) call(method, path string, parameters object, result any) error {
	var body []byte
	if parameters != nil {
		body = kit.Must(json.Marshal(parameters))(b.t)
	}
	response, err := b.client.Do(kit.Must(http.NewRequest(method, b.session+path, bytes.NewReader(body)))(b.t))
	if err != nil {
		return err
	}
	defer response.Body.Close()
	var answer struct{ Value json.RawMessage }
	if err := json.NewDecoder(response.Body).Decode(&answer); err != nil {
		return err
	}
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("%s %s: %.400s", method, path, answer.Value)
	}
	if result == nil {
		return nil
	}
	return json.Unmarshal(answer.Value, result)
}

func (b *browser) post(path string, parameters object) {
	b.t.Helper()
	kit.Check(b.t, b.call("POST", path, parameters, nil))
}

func (b *browser) devTools(command string, parameters object) {
	b.t.Helper()
	b.post("/goog/cdp/execute", object{"cmd": command, "params": parameters})
}

func (b *browser) resize(width, height int) {
	b.t.Helper()
	b.devTools("Emulation.setDeviceMetricsOverride",
		object{"width": width, "height": height, "deviceScaleFactor": 1, "mobile": false})
}

// scriptHelpers can be used in every expression. find returns the first visible element that has a text.
const scriptHelpers = `const args = arguments;
	const all = (selector) => [...document.querySelectorAll(selector)];
	const words = (e) => e.innerText.replace(/\s+/g, " ");
	const find = (selector, text = "") => all(selector).find((e) => e.checkVisibility() && words(e).includes(text));`

func (b *browser) tryEval(result any, expression string, args ...string) error {
	script := object{"script": scriptHelpers + "return " + expression, "args": append([]string{}, args...)}
	return b.call("POST", "/execute/sync", script, result)
}

// eval returns the value of a JavaScript expression, as a string.
func (b *browser) eval(expression string, args ...string) (value string) {
	b.t.Helper()
	kit.Check(b.t, b.tryEval(&value, "String("+expression+")", args...))
	return value
}

// await waits until a JavaScript expression is true. Errors count as false, since a page may be replaced at any time.
func (b *browser) await(condition string, args ...string) {
	b.t.Helper()
	poll := time.NewTicker(25 * time.Millisecond)
	defer poll.Stop()
	for began := time.Now(); ; <-poll.C {
		var holds bool
		err := b.tryEval(&holds, "Boolean(("+condition+") || window.endWait?.())", args...)
		if err == nil && holds {
			return
		}
		if time.Since(began) > hangLimit {
			b.t.Fatalf("never true: %s %q (last error: %v)\n%s", condition, args, err,
				b.eval(`location.href + "\n" + document.body.innerText`))
		}
	}
}

// see waits until an element is visible and has the text.
func (b *browser) see(selector, text string) {
	b.t.Helper()
	b.await("find(args[0], args[1])", selector, text)
}

// element waits like see, and for the end of a refresh. It returns WebDriver's reference to the element.
func (b *browser) element(selector, text string) (reference map[string]string) {
	b.t.Helper()
	b.await("!window.isRefreshing && find(args[0], args[1])", selector, text)
	kit.Check(b.t, b.tryEval(&reference, "find(args[0], args[1])", selector, text))
	return reference
}

const elementKey = "element-6066-11e4-a52e-4f735466cecf"

func (b *browser) click(selector, text string) {
	b.t.Helper()
	b.post("/element/"+b.element(selector, text)[elementKey]+"/click", object{})
}

func (b *browser) doubleClick(selector, text string) {
	b.t.Helper()
	down, up := object{"type": "pointerDown", "button": 0}, object{"type": "pointerUp", "button": 0}
	b.post("/actions", object{"actions": []object{{
		"type": "pointer", "id": "mouse", "parameters": object{"pointerType": "mouse"},
		"actions": []object{{"type": "pointerMove", "origin": b.element(selector, text), "x": 0, "y": 0}, down, up, down, up},
	}}})
}

// tap is click with a finger.
func (b *browser) tap(selector, text string) {
	b.t.Helper()
	b.post("/actions", object{"actions": []object{{
		"type": "pointer", "id": "finger", "parameters": object{"pointerType": "touch"},
		"actions": []object{
			{"type": "pointerMove", "origin": b.element(selector, text), "x": 0, "y": 0},
			{"type": "pointerDown", "button": 0},
			{"type": "pointerUp", "button": 0},
		},
	}}})
}

// fill types into a field of a form.
func (b *browser) fill(name, text string) {
	b.t.Helper()
	b.post("/element/"+b.element("input[name="+name+"]", "")[elementKey]+"/value", object{"text": text})
}

// WebDriver's characters for keys.
const (
	tabKey    = "\uE004"
	enterKey  = "\uE007"
	escapeKey = "\uE00C"
)

// press sends keys to whatever has the focus.
func (b *browser) press(keys string) {
	b.t.Helper()
	var actions []object
	for _, key := range keys {
		actions = append(actions, object{"type": "keyDown", "value": string(key)})
		actions = append(actions, object{"type": "keyUp", "value": string(key)})
	}
	b.post("/actions", object{"actions": []object{{"type": "key", "id": "keyboard", "actions": actions}}})
}

// tabTo presses Tab until an element has the focus.
func (b *browser) tabTo(selector string) {
	b.t.Helper()
	for range 50 {
		b.press(tabKey)
		if b.eval("document.activeElement.matches(args[0])", selector) == "true" {
			return
		}
	}
	b.t.Fatalf("Tab does not reach %s", selector)
}

// mark labels the page, so that isMarked can tell whether another has been loaded.
func (b *browser) mark() {
	b.t.Helper()
	b.eval("window.isMarked = true")
}

func (b *browser) isMarked() bool {
	b.t.Helper()
	return b.eval("window.isMarked") == "true"
}

// navigate calls leave, and waits until the next page has loaded.
func (b *browser) navigate(leave func()) {
	b.t.Helper()
	b.mark()
	leave()
	b.await(`!window.isMarked && document.readyState === "complete"`)
}

func (b *browser) open(address string) {
	b.t.Helper()
	b.navigate(func() { b.post("/url", object{"url": address}) })
}

// follow clicks on a link or a form's button.
func (b *browser) follow(selector, text string) {
	b.t.Helper()
	b.navigate(func() { b.click(selector, text) })
}

// awaitRefresh returns when a refresh has been shown that began after the call.
func (b *browser) awaitRefresh() {
	b.t.Helper()
	b.await("waits.length > 0 && !window.isRefreshing")
	b.await("waits.length > Number(args[0])", b.eval("waits.length"))
	kit.Eq(b.t, "the note on failed refreshes is hidden", b.eval(`all("#offline")[0].hidden`), "true")
}

// complaints returns the console's new warnings and errors, except those about the status of an answer.
func (b *browser) complaints() (messages []string) {
	b.t.Helper()
	var entries []struct{ Source, Message string }
	kit.Check(b.t, b.call("POST", "/se/log", object{"type": "browser"}, &entries))
	for _, entry := range entries {
		if entry.Source != "network" {
			messages = append(messages, entry.Message)
		}
	}
	return messages
}
