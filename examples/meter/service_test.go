package main

import (
	"bytes"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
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

// network lets instances reach each other's routes by their hosts.
type network map[string]http.Handler

func (n network) RoundTrip(r *http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	n[r.URL.Host].ServeHTTP(w, r)
	return w.Result(), nil
}

// The meter grows to 4 and to 8 shards within one hour. Each of three instances answers for each customer, a repeat is known after a
// split, and the hour is billed once.
func TestGrows(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		for step, shards := range []int{1, 4, 8} {
			if shards > 1 {
				split(t, eng, shards)
			}
			instances, stop := startInstances(t, eng, shards, "a", "b", "c")
			for _, customer := range customers {
				for id := range step + 1 {
					event := fmt.Sprintf(`{"ID": "%s%d", "Customer": %[1]q, "Amount": 1}`, customer, id)
					instances["a"].ServeHTTP(httptest.NewRecorder(), httptest.NewRequest("POST", "/events", strings.NewReader(event)))
				}
			}
			streamtest.WaitCaughtUp(t, eng, "meter")
			for host, routes := range instances {
				for _, customer := range customers {
					w := httptest.NewRecorder()
					routes.ServeHTTP(w, httptest.NewRequest("GET", "/usage/"+customer, nil))
					if want := fmt.Sprintf(`{"Total":%d,"ThisHour":%[1]d}`, step+1); strings.TrimSpace(w.Body.String()) != want {
						t.Errorf("with %d shards, %s says that %s has used %s, want %s", shards, host, customer, w.Body, want)
					}
				}
			}
			stop()
		}

		startInstances(t, eng, 8, "a")
		time.Sleep(2 * time.Hour)
		streamtest.WaitCaughtUp(t, eng, "meter")
		var lines []string
		for _, customer := range customers {
			lines = append(lines, fmt.Sprintf(`{"Customer":%q,"Hour":"2000-01-01T00:00:00Z","Amount":3,"Cents":0}`, customer))
		}
		streamtest.RequireValuesInAnyOrder(t, streamtest.ReadAll(t, eng, Invoices.Topic), lines...)
	})
}

func startInstances(t *testing.T, c stream.Client, shards int, hosts ...string) (_ network, stop func()) {
	instances := network{}
	var stops []func()
	for _, host := range hosts {
		config := testConfig(t)
		config.Address = "http://" + host
		s, err := openService(t.Context(), c, config, shards, func(string) error { return nil })
		if err != nil {
			t.Fatal(err)
		}
		s.transport = instances
		instances[host] = s.routes()
		stops = append(stops, streamtest.Go(t, s.run))
	}
	time.Sleep(time.Minute) // for the shards to spread
	return instances, func() {
		for _, stop := range stops {
			stop()
		}
	}
}

func split(t *testing.T, c stream.Client, shards int) {
	if _, err := c.Admin().EnsureTopic(t.Context(), Events.Topic, stream.TopicConfig{Partitions: shards}); err != nil {
		t.Fatal(err)
	}
	var file bytes.Buffer
	if err := state.Export(t.Context(), c, "meter", &file, state.ExportOptions{}); err != nil {
		t.Fatal(err)
	}
	options := state.ImportOptions{Replace: true, Shards: shards, ByKey: []string{Totals.Name, Hourly.Name}, Copy: []string{Seen.Name}}
	if _, err := state.Import(t.Context(), c, "meter", &file, options); err != nil {
		t.Fatal(err)
	}
}
