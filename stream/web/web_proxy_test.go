package web_test

import (
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream/streamtest"
	"github.com/runnelmq/runnel/stream/web"
)

// A page without Authenticate refuses every request, and says what to do. This proxy sends nothing that a local browser would not.
func TestPageWithoutLoginRefusesEveryRequest(t *testing.T) {
	eng := streamtest.New(t)
	streamtest.CreateTopic(t, eng, "t", 1)
	streamtest.Produce(t, eng, "t", "a private value")
	throughProxy := func(page http.Handler) *httptest.ResponseRecorder {
		server := httptest.NewServer(page)
		defer server.Close()
		target := kit.Must(url.Parse(server.URL))(t)
		proxy := &httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) { r.SetURL(target) }}
		r := httptest.NewRequest(http.MethodGet, "/?topic=t", nil)
		r.SetBasicAuth("", "sesame")
		return serve(t, proxy, r)
	}

	for _, page := range []http.Handler{web.Handler(eng, nil), web.Handler(eng, &web.Options{}), web.ClientHandler(connect(t, eng), nil)} {
		for _, w := range []*httptest.ResponseRecorder{throughProxy(page), serve(t, page, request(t.Context(), http.MethodGet, "?"))} {
			kit.Eq(t, "status", w.Code, http.StatusForbidden)
			shows(t, w.Body.String(), "web.WithPassword")
		}
	}
	shows(t, throughProxy(web.Handler(eng, web.WithPassword("sesame"))).Body.String(), "a private value")
}

// Local clients need not be browsers, and a request that a test has built by hand has no version.
func TestLocalClients(t *testing.T) {
	h := localPage(streamtest.New(t), nil)
	for _, version := range [][2]int{{1, 1}, {2, 0}, {0, 0}} {
		r := request(t.Context(), http.MethodGet, "?")
		r.ProtoMajor, r.ProtoMinor = version[0], version[1]
		r.Header = http.Header{
			"User-Agent": {"curl/8"}, "Connection": {"close"}, "X-Request-Id": {"1"}, "Referer": {"http://wiki.example.com/"},
		}
		kit.Eq(t, "status", serve(t, h, r).Code, http.StatusOK)
	}
}

func TestTrustedOrigins(t *testing.T) {
	eng := streamtest.New(t)
	streamtest.CreateTopic(t, eng, "t", 1)
	killJobs(t, eng, "q", "t")
	for _, c := range []struct {
		trusted, origin string
		want            int
		says            string
	}{
		{"http://ops.example.com:8080", "http://ops.example.com:8080", http.StatusSeeOther, ""},
		{"HTTP://Ops.Example.com:80/", "http://ops.example.com", http.StatusSeeOther, ""},
		{"https://[::1]:443", "https://[::1]", http.StatusSeeOther, ""},
		{"http://ops.example.com:8080", "http://ops.example.com", http.StatusForbidden, "pass on the header Host"},
		{"https://ops.example.com", "http://ops.example.com", http.StatusForbidden, "TrustedOrigins"},
		{"http://ops.example.com", "null", http.StatusForbidden, "only from the page itself"},
		{"", "", http.StatusForbidden, `"" is not an origin`},
		{"ops.example.com:8080", "", http.StatusForbidden, "is not an origin"},
		{"http://*.example.com", "", http.StatusForbidden, "must name one host"},
		{"http://ops.example.com/runnel/", "", http.StatusForbidden, "write http://ops.example.com\n"},
	} {
		options := web.WithPassword("sesame")
		options.AllowChanges = true
		options.TrustedOrigins = []string{c.trusted}
		h := web.Handler(eng, options)
		r := request(t.Context(), http.MethodPost, "?queue=q&change=pause")
		r.Header.Set("Origin", c.origin)
		if status := serve(t, h, r).Code; status == http.StatusSeeOther {
			t.Errorf("%+v: a change needs no password", c)
		}
		r.SetBasicAuth("", "sesame")
		w := serve(t, h, r)
		kit.Eq(t, c.trusted+" for "+c.origin, w.Code, c.want)
		shows(t, w.Body.String(), c.says)
	}
}
