package small

import (
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/examples/webhooks/hooks"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// noAnswer is the status of an endpoint that hangs.
const noAnswer = -1

// webhooks is the service of examples/webhooks, with the endpoints of the customers ann and bob on a network in memory.
type webhooks struct {
	t       *testing.T
	service *hooks.Service

	mu       sync.Mutex
	statuses map[string]int // by the body of an event; the default is 200
	taken    []string       // the bodies that were answered with 200
	tokens   map[string]bool
}

func withWebhooks(t *testing.T, statuses map[string]int, test func(t *testing.T, w *webhooks)) {
	defer slog.SetDefault(slog.Default())
	slog.SetDefault(slog.New(slog.DiscardHandler))
	synctest.Test(t, func(t *testing.T) {
		w := &webhooks{t: t, statuses: statuses, tokens: map[string]bool{}}
		transport := httptest.NewTestServer(t, w).Client().Transport
		endpoints := map[string]string{"ann": "http://ann.test/", "bob": "http://bob.test/"}
		w.service = kit.Must(hooks.Open(t.Context(), streamtest.New(t), endpoints, transport))(t)
		streamtest.Go(t, w.service.Queue.Run)
		test(t, w)
	})
}

// ServeHTTP is the endpoint of both customers.
func (w *webhooks) ServeHTTP(response http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	w.mu.Lock()
	status := w.statuses[string(body)]
	w.tokens[r.Header.Get("Idempotency-Key")] = true
	if status == 0 {
		w.taken = append(w.taken, string(body))
	}
	w.mu.Unlock()

	if status == noAnswer {
		<-r.Context().Done()
	} else if status != 0 {
		response.Header().Set("Location", "/elsewhere")
		response.WriteHeader(status)
	}
}

func (w *webhooks) repairEndpoints() {
	w.mu.Lock()
	defer w.mu.Unlock()
	clear(w.statuses)
}

// send posts an event to the service. Its id is customer/id.
func (w *webhooks) send(id, body string, wantStatus int) http.Header {
	w.t.Helper()
	response := httptest.NewRecorder()
	w.service.Handler().ServeHTTP(response, httptest.NewRequest("POST", "/events/"+id, strings.NewReader(body)))
	kit.Eq(w.t, fmt.Sprintf("the status for %.20s", id), response.Code, wantStatus)
	return response.Header()
}

func (w *webhooks) wantTakenAfter(d time.Duration, want ...string) {
	w.t.Helper()
	kit.Advance(d)
	w.mu.Lock()
	defer w.mu.Unlock()
	kit.Eq(w.t, "the events that have arrived", slices.Clone(w.taken), want)
}

func (w *webhooks) wantState(id string, want stream.JobState) {
	w.t.Helper()
	kit.Eq(w.t, "the state of "+id, kit.Must(w.service.Queue.Jobs().Get(w.t.Context(), id))(w.t).State, want)
}

// An endpoint that hangs fails its attempt after the timeout. That holds back the later events of its customer, and of no other.
func TestWebhooksKeepTheOrderOfACustomer(t *testing.T) {
	withWebhooks(t, map[string]int{"a1": noAnswer}, func(t *testing.T, w *webhooks) {
		w.send("ann/1", "a1", http.StatusAccepted)
		w.send("ann/2", "a2", http.StatusAccepted)
		w.send("bob/1", "b1", http.StatusAccepted)
		w.wantTakenAfter(9*time.Second, "b1")
		w.wantState("ann/1", stream.JobInWork)
		kit.Advance(1500 * time.Millisecond)
		w.wantState("ann/1", stream.JobRetrying)
		w.wantState("ann/2", stream.JobHeld)

		w.repairEndpoints()
		w.wantTakenAfter(time.Second, "b1", "a1", "a2")
		kit.Eq(t, "the idempotency keys of four posts of three events", len(w.tokens), 3)
	})
}

// A dead job holds back no event. It can be run again for a week, and then arrives out of order.
func TestWebhooksPassADeadJob(t *testing.T) {
	withWebhooks(t, map[string]int{"a1": http.StatusGone, "b1": http.StatusGone}, func(t *testing.T, w *webhooks) {
		w.send("ann/1", "a1", http.StatusAccepted)
		w.send("ann/2", "a2", http.StatusAccepted)
		w.send("bob/1", "b1", http.StatusAccepted)
		w.wantTakenAfter(7*24*time.Hour-time.Hour, "a2")

		w.repairEndpoints()
		jobs := w.service.Queue.Jobs()
		kit.Must(jobs.RunNow(t.Context(), stream.JobFilter{Key: []byte("ann")}))(t)
		w.wantTakenAfter(2*time.Hour, "a2", "a1")
		_, err := jobs.Get(t.Context(), "bob/1")
		kit.Is(t, err, stream.ErrUnknownJob)
	})
}

// The attempts last about three days. A redirect is a failure like any other.
func TestWebhooksOutlastAWeekend(t *testing.T) {
	withWebhooks(t, map[string]int{"a1": http.StatusFound}, func(t *testing.T, w *webhooks) {
		w.send("ann/1", "a1", http.StatusAccepted)
		w.send("ann/2", "a2", http.StatusAccepted)
		w.wantTakenAfter(56 * time.Hour) // the backoff has a jitter of 20 %
		w.wantTakenAfter(32*time.Hour, "a2")
		w.wantState("ann/1", stream.JobDead)
	})
}

// An id and the history last a day.
func TestWebhooksDropRepeats(t *testing.T) {
	withWebhooks(t, nil, func(t *testing.T, w *webhooks) {
		w.send("ann/1", "first", http.StatusAccepted)
		kit.Advance(23 * time.Hour)
		w.send("ann/1", "repeat", http.StatusAccepted)
		w.wantState("ann/1", stream.JobFinished)

		kit.Advance(2 * time.Hour)
		_, err := w.service.Queue.Jobs().Get(t.Context(), "ann/1")
		kit.Is(t, err, stream.ErrUnknownJob)
		w.send("ann/1", "new", http.StatusAccepted)
		w.wantTakenAfter(time.Second, "first", "new")
	})
}

// The service refuses what the queue cannot store, and a customer whose backlog is too long.
func TestWebhooksRefuseEvents(t *testing.T) {
	withWebhooks(t, map[string]int{"down": http.StatusServiceUnavailable}, func(t *testing.T, w *webhooks) {
		w.send("eve/1", "", http.StatusNotFound)
		longestID := "bob/" + strings.Repeat("x", stream.MaxJobID-len("bob/"))
		w.send(longestID, "", http.StatusAccepted)
		w.send(longestID+"x", "", http.StatusBadRequest)
		w.send("bob/large", strings.Repeat("x", 1<<20-1000), http.StatusAccepted)
		w.send("bob/larger", strings.Repeat("x", 1<<20), http.StatusBadRequest)
		w.send("bob/binary", "\xff", http.StatusBadRequest)

		for i := range 1000 {
			w.send(fmt.Sprint("ann/", i), "down", http.StatusAccepted)
		}
		kit.Eq(t, "Retry-After", w.send("ann/more", "", http.StatusTooManyRequests).Get("Retry-After"), "1")
		w.send("bob/more", "", http.StatusAccepted)
	})
}
