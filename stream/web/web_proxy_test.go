package web_test

import (
	"net/http"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream/streamtest"
	"github.com/runnelmq/runnel/stream/web"
)

// A page without Authenticate refuses what only a proxy sends, and names it. With Authenticate, that function decides.
func TestSignsOfAProxy(t *testing.T) {
	eng := streamtest.New(t)
	open := web.Handler(eng, nil)
	guarded := web.Handler(eng, &web.Options{Authenticate: func(http.ResponseWriter, *http.Request) bool { return true }})
	for _, sign := range []string{"HTTP/1.0", "X-Forwarded-Proto", "X-Original-Uri", "X-Envoy-Internal", "Cf-Ray"} {
		r := request(t.Context(), http.MethodGet, "?")
		if sign == "HTTP/1.0" {
			r.ProtoMinor = 0
		} else {
			r.Header.Set(sign, "1")
		}
		w := serve(t, open, r)
		kit.Eq(t, sign, w.Code, http.StatusForbidden)
		shows(t, w.Body.String(), sign, "web.WithPassword")
		kit.Eq(t, sign+" with Authenticate", serve(t, guarded, r).Code, http.StatusOK)
	}
}

// The headers with which a proxy names the user that it has logged in are no reason to refuse a request. Nor do they excuse
// another sign of a proxy, since one without a login passes them on from any visitor.
func TestHeadersOfALogin(t *testing.T) {
	h := web.Handler(streamtest.New(t), nil)
	for _, name := range []string{"Authorization", "Remote-User", "X-Forwarded-User", "X-Forwarded-Email"} {
		r := request(t.Context(), http.MethodGet, "?")
		r.Header.Set(name, "ann")
		kit.Eq(t, name, serve(t, h, r).Code, http.StatusOK)
		r.ProtoMinor = 0
		kit.Eq(t, name+" with HTTP/1.0", serve(t, h, r).Code, http.StatusForbidden)
		r.ProtoMinor = 1
		r.Header.Set("X-Forwarded-Proto", "https")
		kit.Eq(t, name+" with X-Forwarded-Proto", serve(t, h, r).Code, http.StatusForbidden)
	}
}

// Local clients need not be browsers, and a request that a test has built by hand has no version.
func TestLocalClients(t *testing.T) {
	h := web.Handler(streamtest.New(t), nil)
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
