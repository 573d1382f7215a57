package main

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// An event that is sent twice counts once, an unreadable one is set aside, and an event that is not stored gets no status 200.
func TestRoutes(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		routes := startMeter(t, eng).routes()
		call := func(method, path, body string, wantStatus int) string {
			t.Helper()
			w := httptest.NewRecorder()
			routes.ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), method, path, strings.NewReader(body)))
			if w.Code != wantStatus {
				t.Fatalf("%s %s: status %d, want %d: %s", method, path, w.Code, wantStatus, w.Body)
			}
			return strings.TrimSpace(w.Body.String())
		}
		requireUsage := func(customer, want string) {
			t.Helper()
			streamtest.WaitCaughtUp(t, eng, "meter")
			if got := call("GET", "/usage/"+customer, "", http.StatusOK); got != want {
				t.Errorf("%s has used %s, want %s", customer, got, want)
			}
		}

		call("PUT", "/plans/bob", `{"HourlyQuota": 10, "CentsEach": 3}`, http.StatusOK)
		call("PUT", "/plans/bob", `{"HourlyQuota": "many"}`, http.StatusBadRequest)
		const event = `{"ID": "1", "Customer": "bob", "Amount": 7}`
		for _, body := range []string{event, event, `{"ID": "2"`, `{"ID": "3"}`} {
			call("POST", "/events", body, http.StatusOK)
		}
		call("POST", "/events", strings.Repeat(" ", 1<<20), http.StatusBadRequest)
		lift := streamtest.FillDisk(t, eng)
		call("POST", "/events", `{"ID": "4", "Customer": "bob", "Amount": 1}`, http.StatusServiceUnavailable)
		lift()

		requireUsage("bob", `{"Total":7,"ThisHour":7}`)
		requireUsage("nobody", `{"Total":0,"ThisHour":0}`)
		streamtest.RequireValues(t, streamtest.ReadAll(t, eng, "meter.dead"), `{"ID": "2"`, `{"ID": "3"}`)

		time.Sleep(2 * time.Hour)
		requireUsage("bob", `{"Total":7,"ThisHour":0}`)
		streamtest.RequireValues(t, streamtest.ReadAll(t, eng, "invoices"),
			`{"Customer":"bob","Hour":"2000-01-01T00:00:00Z","Amount":7,"Cents":21}`)
	})
}
