package web_test

import (
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cron"
	"github.com/runnelmq/runnel/stream/streamtest"
	"github.com/runnelmq/runnel/stream/web"
)

// The manual's table of the visitors that get an answer. The requests are never sent.
func TestAdmittedVisitors(t *testing.T) {
	eng := streamtest.New(t)
	streamtest.CreateTopic(t, eng, "private", 1)
	accept := func(http.ResponseWriter, *http.Request) bool { return true }
	refuse := func(http.ResponseWriter, *http.Request) bool { return false }
	for _, c := range []struct {
		host, peer, header string
		isLocal            bool
	}{
		{"localhost", "127.0.0.1:1", "", true},
		{"127.0.0.1:80", "[::ffff:127.0.0.1]:1", "", true},
		{"[::1]:80", "[::1]:1", "", true},
		{"[::1]", "[::1]:1", "", true},
		{"example.com", "127.0.0.1:1", "", false},
		{"localhost.example.com", "127.0.0.1:1", "", false},
		{"127.0.0.1.example.com:80", "127.0.0.1:1", "", false},
		{"0.0.0.0:80", "127.0.0.1:1", "", false},
		{"", "127.0.0.1:1", "", false},
		{"localhost", "192.0.2.1:1", "", false},
		{"localhost", "", "", false},
		{"localhost", "127.0.0.1:1", "X-Forwarded-For", false},
		{"localhost", "127.0.0.1:1", "X-Forwarded-Host", false},
		{"localhost", "127.0.0.1:1", "X-Real-Ip", false},
		{"localhost", "127.0.0.1:1", "Forwarded", false},
		{"localhost", "127.0.0.1:1", "Via", false},
	} {
		for options, want := range map[*web.Options]bool{
			nil: false, {Authenticate: accept}: c.isLocal, {Authenticate: refuse}: false, {AllowRemote: true}: false,
			{AllowRemote: true, Authenticate: accept}: true, {AllowRemote: true, Authenticate: refuse}: false,
		} {
			r := request(t.Context(), http.MethodGet, "?")
			r.Host, r.RemoteAddr = c.host, c.peer
			if c.header != "" {
				r.Header.Set(c.header, "127.0.0.1")
			}
			w := serve(t, web.Handler(eng, options), r)
			if (w.Code == http.StatusOK) != want || strings.Contains(w.Body.String(), "private") != want {
				t.Errorf("%+v with %+v: status %d", c, options, w.Code)
			}
		}
	}
}

func TestAuthenticateCanAnswer(t *testing.T) {
	h := web.Handler(streamtest.New(t), &web.Options{Authenticate: func(w http.ResponseWriter, r *http.Request) bool {
		if r.URL.Query().Has("list") {
			w.Header().Set("Location", "/login")
			w.WriteHeader(http.StatusFound)
		}
		return false
	}})
	w := httptest.NewRecorder()
	h.ServeHTTP(w, request(t.Context(), http.MethodGet, "?list=topics"))
	kit.Eq(t, "status", w.Code, http.StatusFound)
	kit.Eq(t, "body", w.Body.String(), "")
	kit.Eq(t, "status without an answer", serve(t, h, request(t.Context(), http.MethodGet, "?")).Code, 403)
}

// A change needs a POST from the page itself, and a page that allows changes.
func TestChangesAreGuarded(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		fillOddly(t, eng)
		before := listJobs(t, eng, "q")
		h, readOnly := localPage(eng, &web.Options{AllowChanges: true}), localPage(eng, nil)
		scheduler := kit.Must(cron.Open(t.Context(), eng, cron.SchedulerConfig{Name: "main"}))(t)
		kit.Check(t, scheduler.Set(t.Context(), cron.Job{Name: "s", Schedule: "@daily", Topic: "t"}))
		for _, change := range []string{
			"?queue=q&state=dead&change=cancel", "?queue=q&change=pause", "?queue=q&job=t&partition=0&offset=0&change=cancel-tree",
			"?schedule=s&change=run",
		} {
			for _, header := range [][2]string{
				{"Origin", "http://example.com"}, {"Origin", "http://localhost:7071"}, {"Origin", "null"},
				{"Sec-Fetch-Site", "cross-site"}, {"Sec-Fetch-Site", "same-site"},
			} {
				r := request(t.Context(), http.MethodPost, change)
				r.Header.Set(header[0], header[1])
				kit.Eq(t, header[1], serve(t, h, r).Code, http.StatusForbidden)
			}
			kit.Eq(t, "read-only", serve(t, readOnly, request(t.Context(), http.MethodPost, change)).Code, 403)
			for _, method := range []string{"GET", "HEAD", "PUT", "DELETE", "OPTIONS"} {
				serve(t, h, request(t.Context(), method, change))
			}
		}
		kit.Eq(t, "jobs", listJobs(t, eng, "q"), before)
		kit.Eq(t, "paused", eng.Metrics().Queues["q"].Paused, false)
		for address, w := range crawl(t, readOnly) {
			if strings.Contains(w.Body.String(), "change=") {
				t.Errorf("%s offers a change on a read-only page", address)
			}
		}
	})
}

// What Hide removes is on no screen and in no download, and a search does not tell whether it is there.
func TestHide(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		streamtest.CreateTopic(t, eng, "t", 1)
		secret := stream.Record{
			Key: []byte("secret"), Value: []byte("secret"), Headers: []stream.Header{{Key: "h", Value: []byte("secret")}},
		}
		withID := secret
		withID.Headers = []stream.Header{stream.JobID("secret")}
		streamtest.ProduceRecords(t, eng, "t", secret, withID)
		killJobs(t, eng, "q", "t", "failed")
		h := localPage(eng, &web.Options{AllowChanges: true, Hide: func(r *stream.Record) {
			kit.Eq(t, "topic", r.Topic, "t")
			copy(r.Key, "hidden")
			copy(r.Value, "hidden")
			for _, header := range r.Headers {
				copy(header.Value, "hidden")
			}
		}})
		answers := crawl(t, h)
		for _, address := range slices.Sorted(maps.Keys(answers)) {
			if body := answers[address].Body.String(); strings.Contains(body, "secret") || strings.Contains(body, "73 65 63") {
				t.Errorf("%s shows the secret", address)
			}
		}
		for _, search := range []string{
			"?topic=t&search=records&text=", "?topic=t&search=records&key=", "?queue=q&search=jobs&key=",
			"?queue=q&search=jobs&id=", "?queue=q&change=cancel&key=", "?queue=q&change=cancel&id=", "?find=",
		} {
			right := serve(t, h, request(t.Context(), http.MethodGet, search+"secret")).Body.String()
			wrong := serve(t, h, request(t.Context(), http.MethodGet, search+"sacred")).Body.String()
			if strings.ReplaceAll(right, "secret", "sacred") != wrong {
				t.Errorf("%s tells a right guess from a wrong one", search)
			}
		}
		before := listJobs(t, eng, "q")
		serve(t, h, request(t.Context(), http.MethodPost, "?queue=q&change=cancel&key=secret"))
		kit.Eq(t, "jobs", listJobs(t, eng, "q"), before)
		kit.Eq(t, "found", len(find(rowLinks, get(t, h, "?topic=t&search=records&text=hidden"))), 2)
		streamtest.RequireValues(t, streamtest.ReadAll(t, eng, "t"), "secret", "secret")
	})
}

// Of the jobs of a key, a change hits those whose key is not hidden.
func TestChangeLeavesOutHiddenKeys(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		streamtest.CreateTopic(t, eng, "t", 1)
		streamtest.ProduceRecords(t, eng, "t", slices.Repeat([]stream.Record{{Key: []byte("k")}}, 3)...)
		killJobs(t, eng, "q", "t")
		h := localPage(eng, &web.Options{AllowChanges: true, Hide: func(r *stream.Record) {
			if r.Offset == 1 {
				r.Key = nil
			}
		}})
		const change = "?queue=q&change=cancel&key=k"
		shows(t, get(t, h, change), "Cancel 2 jobs?")
		serve(t, h, request(t.Context(), http.MethodPost, change))
		kit.Eq(t, "jobs", listJobs(t, eng, "q"), []string{"1 ready"})
	})
}

// A download has the exact bytes, and no browser shows it as a page.
func TestDownload(t *testing.T) {
	eng := streamtest.New(t)
	streamtest.CreateTopic(t, eng, "t", 1)
	value := "<html>" + odd + strings.Repeat("x", 600<<10)
	streamtest.Produce(t, eng, "t", value)
	h := localPage(eng, nil)
	w := serve(t, h, request(t.Context(), http.MethodGet, "?topic=t&partition=0&offset=0&download=1"))
	kit.Eq(t, "is the value", w.Body.String() == value, true)
	kit.Eq(t, "type", w.Header().Get("Content-Type"), "application/octet-stream")
	shows(t, w.Header().Get("Content-Disposition"), "attachment")
	for address, limit := range map[string]int{
		"?topic=t": 20 << 10, "?topic=t&partition=0&offset=0&as=text": 270 << 10,
		"?topic=t&partition=0&offset=0&as=hex": 200 << 10,
	} {
		if size := len(get(t, h, address)); size > limit {
			t.Errorf("%s has %d bytes", address, size)
		}
	}
}
