package web_test

import (
	"flag"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream/streamtest"
	"github.com/runnelmq/runnel/stream/web"
)

var withNginx = flag.Bool("nginx", false, "serve the page through nginx, which must be on the PATH")

// These are parts of nginx's configuration. The manual quotes locationWithHost.
const (
	bareLocation = `location /runnel/ { proxy_pass http://127.0.0.1:8080; }`

	locationWithHost = `
location /runnel/ {
	proxy_pass http://127.0.0.1:8080;
	proxy_set_header Host $http_host;
}
`
	locationWithHTTP11 = `location /runnel/ { proxy_pass http://127.0.0.1:8080; proxy_http_version 1.1; }`

	// The header is that of the user "any" with the password "sesame".
	locationWithLogin = `
location /runnel/ {
	if ($http_authorization != "Basic YW55OnNlc2FtZQ==") { return 401; }
	proxy_pass http://127.0.0.1:8080;
	proxy_http_version 1.1;
	proxy_set_header X-Forwarded-User $remote_user;
}
`

	nginxConfig = `
daemon off;
pid nginx.pid;
error_log stderr;
events {}
http {
	access_log off;
	client_body_temp_path tmp;
	proxy_temp_path tmp;
	fastcgi_temp_path tmp;
	uwsgi_temp_path tmp;
	scgi_temp_path tmp;
	server { listen ADDRESS; LOCATION }
}`
)

// publicHost is the name under which visitors know the proxy. It is only sent in headers, and never resolved.
const publicHost = "ops.example.com:8080"

// proxy is nginx on loopback, in front of a page.
type proxy struct {
	t       *testing.T
	address string
}

func startNginx(t *testing.T, location string, page http.Handler) proxy {
	backend := httptest.NewServer(page)
	t.Cleanup(backend.Close)

	// nginx inherits the socket, so its port cannot be taken meanwhile, and requests wait until it has started.
	listener := kit.Must(net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)}))(t)
	defer listener.Close()
	socket := kit.Must(listener.File())(t)
	defer socket.Close()

	dir := t.TempDir()
	location = strings.Replace(location, "http://127.0.0.1:8080", backend.URL, 1)
	config := strings.NewReplacer("ADDRESS", listener.Addr().String(), "LOCATION", location).Replace(nginxConfig)
	kit.Check(t, os.WriteFile(filepath.Join(dir, "nginx.conf"), []byte(config), 0o600))
	nginx := exec.CommandContext(t.Context(), "nginx", "-p", dir, "-c", "nginx.conf", "-e", "stderr")
	nginx.Env = append(os.Environ(), "NGINX=3;")
	nginx.ExtraFiles = []*os.File{socket}
	nginx.Cancel = func() error { return nginx.Process.Signal(os.Interrupt) } // a kill would leave its worker running
	nginx.Stderr = t.Output()
	kit.Check(t, nginx.Start())
	t.Cleanup(func() { _ = nginx.Wait() }) // it reports the end of the test's context
	return proxy{t, listener.Addr().String()}
}

// expect sends what a browser without TLS sends, and checks the status and a part of the text of the answer.
func (p proxy) expect(method, query, password string, wantStatus int, wantText string) {
	p.t.Helper()
	r := kit.Must(http.NewRequest(method, "http://"+p.address+"/runnel/"+query, nil))(p.t)
	r.Host = publicHost
	if method == http.MethodPost {
		r.Header.Set("Origin", "http://"+publicHost)
	}
	if password != "" {
		r.SetBasicAuth("any", password)
	}
	transport := &http.Transport{DisableKeepAlives: true, ResponseHeaderTimeout: 2 * time.Minute} // against a hang
	response := kit.Must(transport.RoundTrip(r))(p.t)
	defer response.Body.Close()
	body := string(kit.Must(io.ReadAll(response.Body))(p.t))
	if response.StatusCode != wantStatus || !strings.Contains(body, wantText) {
		p.t.Fatalf("%s %s: want %d with %q, got %d: %.300s", method, query, wantStatus, wantText, response.StatusCode, body)
	}
}

func TestNginx(t *testing.T) {
	if !*withNginx {
		t.Skip("needs -nginx")
	}
	eng := streamtest.New(t)
	streamtest.CreateTopic(t, eng, "t", 1)
	streamtest.Produce(t, eng, "t", "a private value")
	killJobs(t, eng, "q", "t")
	const records, pause = "?topic=t", "?queue=q&change=pause"
	withPassword := func(password string, origins ...string) http.Handler {
		options := web.WithPassword(password)
		options.AllowChanges = true
		options.TrustedOrigins = origins
		return web.Handler(eng, options)
	}

	t.Run("no password", func(t *testing.T) {
		for _, location := range []string{bareLocation, locationWithHost} {
			p := startNginx(t, location, web.Handler(eng, nil))
			p.expect("GET", records, "", http.StatusForbidden, "WithPassword")
			p.expect("GET", records, "unchecked", http.StatusForbidden, "WithPassword")
		}
	})
	t.Run("the proxy's login", func(t *testing.T) {
		p := startNginx(t, locationWithLogin, localPage(eng, nil))
		p.expect("GET", records, "", http.StatusUnauthorized, "")
		p.expect("GET", records, "sesame", http.StatusOK, "a private value")
	})
	t.Run("password", func(t *testing.T) {
		for _, location := range []string{bareLocation, locationWithHost, locationWithHTTP11} {
			p := startNginx(t, location, withPassword("sesame"))
			p.expect("GET", records, "", http.StatusUnauthorized, "needs its password")
			p.expect("GET", records, "wrong", http.StatusUnauthorized, "needs its password")
			p.expect("GET", records, "sesame", http.StatusOK, "a private value")
			startNginx(t, location, withPassword("")).expect("GET", records, "", http.StatusForbidden, "empty password")
		}
	})
	t.Run("Authenticate alone", func(t *testing.T) {
		options := &web.Options{Authenticate: func(http.ResponseWriter, *http.Request) bool { return true }}
		startNginx(t, bareLocation, web.Handler(eng, options)).expect("GET", records, "", http.StatusOK, "a private value")
	})
	t.Run("changes", func(t *testing.T) {
		startNginx(t, bareLocation, withPassword("sesame")).
			expect("POST", pause, "sesame", http.StatusForbidden, "proxy_set_header Host $http_host;")
		kit.Eq(t, "paused", eng.Metrics().Queues["q"].Paused, false)

		startNginx(t, locationWithHost, withPassword("sesame")).expect("POST", pause, "sesame", http.StatusSeeOther, "")
		kit.Eq(t, "paused", eng.Metrics().Queues["q"].Paused, true)

		startNginx(t, bareLocation, withPassword("sesame", "http://"+publicHost)).
			expect("POST", "?queue=q&change=resume", "sesame", http.StatusSeeOther, "")
		kit.Eq(t, "paused", eng.Metrics().Queues["q"].Paused, false)
	})
}
