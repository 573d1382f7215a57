package web_test

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
	"github.com/runnelmq/runnel/stream/web"
	"github.com/runnelmq/runnel/stream/wire"
)

// wrapped stands for a program's wrapper, which hides all but the methods of the interface.
type wrapped struct{ stream.Client }

// Each screen of a cluster needs the password, and a change also the permission and the page's own origin.
func TestClientHandlerHasTheGuards(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		streamtest.CreateTopic(t, eng, "t", 1)
		streamtest.Produce(t, eng, "t", "private")
		client := kit.Must(cluster.Connect(t.Context(), []string{"runnel:9092"}, &cluster.Options{Dial: wire.Dialer(eng), FullQueues: true}))(t)
		defer client.Close()
		kit.Must(client.NewQueue(t.Context(), stream.QueueConfig{Group: "q", Topics: []string{"t"}}))(t)

		options := web.WithPassword("sesame")
		ask := func(method, address, password, origin string) (status int, hasRecord bool) {
			r := request(t.Context(), method, address)
			r.SetBasicAuth("any", password)
			if origin != "" {
				r.Header.Set("Origin", origin)
			}
			w := serve(t, web.ClientHandler(wrapped{client}, options), r)
			return w.Code, strings.Contains(w.Body.String(), "private")
		}
		const job = "?queue=q&job=t&partition=0&offset=0"
		for _, address := range []string{"?queue=q", job, job + "&record=copy", job + "&record=copy&download=value"} {
			for password, want := range map[string]int{"sesame": http.StatusOK, "guess": http.StatusUnauthorized} {
				status, hasRecord := ask(http.MethodGet, address, password, "")
				kit.Eq(t, address+" with "+password, []any{status, hasRecord}, []any{want, want == http.StatusOK})
			}
		}

		pause := func(password, origin string) int {
			status, _ := ask(http.MethodPost, "?queue=q&change=pause", password, origin)
			return status
		}
		kit.Eq(t, "read-only", pause("sesame", ""), http.StatusForbidden)
		options.AllowChanges = true
		kit.Eq(t, "wrong password", pause("guess", ""), http.StatusUnauthorized)
		kit.Eq(t, "foreign origin", pause("sesame", "http://other.example.com"), http.StatusForbidden)
		kit.Eq(t, "paused so far", eng.Metrics().Queues["q"].Paused, false)
		kit.Eq(t, "allowed", pause("sesame", ""), http.StatusSeeOther)
		kit.Eq(t, "paused", eng.Metrics().Queues["q"].Paused, true)
	})
}

// An engine has all its screens also behind a wrapper.
func TestClientHandlerOfAWrappedEngine(t *testing.T) {
	eng := streamtest.New(t)
	streamtest.CreateTopic(t, eng, "t", 1)
	streamtest.Produce(t, eng, "t", "coffee")
	shows(t, get(t, localPage(wrapped{eng}, nil), query("topic", "t")), "coffee")
}

func TestHandlerOfANilEngine(t *testing.T) {
	page := httptest.NewRecorder()
	web.Handler(nil, nil).ServeHTTP(page, httptest.NewRequest(http.MethodGet, "/", nil))
	kit.Eq(t, "status", page.Code, http.StatusInternalServerError)
	kit.Contains(t, page.Body.String(), "the client is nil")
}
