package web_test

import (
	"net/http"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream/streamtest"
	"github.com/runnelmq/runnel/stream/web"
)

func TestPassword(t *testing.T) {
	eng := streamtest.New(t)
	streamtest.CreateTopic(t, eng, "private", 1)
	const none = "(no header)"
	for _, c := range []struct {
		password, given string
		want            int
	}{
		{"sesame", "sesame", http.StatusOK},
		{"sesame\n", "sesame", http.StatusOK},
		{"öffne: dich", "öffne: dich", http.StatusOK},
		{"sesame", "Sesame", http.StatusUnauthorized},
		{"sesame", "sesam", http.StatusUnauthorized},
		{"sesame", "", http.StatusUnauthorized},
		{"sesame", none, http.StatusUnauthorized},
		{"", none, http.StatusForbidden},
		{"", "", http.StatusForbidden},
		{" \n", "", http.StatusForbidden},
		{" ", " ", http.StatusForbidden},
	} {
		for _, peer := range []string{"127.0.0.1:1", "192.0.2.1:1"} {
			r := request(t.Context(), http.MethodGet, "?")
			r.RemoteAddr = peer
			if c.given != none {
				r.SetBasicAuth("any", c.given)
			}
			w := serve(t, web.Handler(eng, web.WithPassword(c.password)), r)
			body := w.Body.String()
			if w.Code != c.want || strings.Contains(body, "private") != (c.want == http.StatusOK) {
				t.Errorf("%+v from %s: status %d: %.100s", c, peer, w.Code, body)
			}
			asks := strings.HasPrefix(w.Header().Get("WWW-Authenticate"), "Basic ")
			kit.Eq(t, "the browser asks", asks, c.want == http.StatusUnauthorized)
			kit.Eq(t, "the cause is named", strings.Contains(body, "empty password"), c.want == http.StatusForbidden)
		}
	}
}
