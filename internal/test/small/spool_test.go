package small

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/examples/relay/spool"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// sink takes the posts of a spool, unless it is down.
type sink struct {
	mu     sync.Mutex
	isDown bool
	got    strings.Builder
}

func (s *sink) RoundTrip(r *http.Request) (*http.Response, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.isDown {
		return nil, errors.New("connection refused")
	}
	_, err := io.Copy(&s.got, r.Body)
	return &http.Response{StatusCode: http.StatusOK, Body: http.NoBody}, err
}

func (s *sink) setDown(isDown bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.isDown = isDown
}

// Beside a healthy sink the relay refuses nothing, however much passes. During an outage it takes its 4 MiB and then answers 429. It has
// room again as soon as the sink is back, and the sink gets exactly the accepted lines.
func TestRelay(t *testing.T) {
	kit.Slow(t)
	defer slog.SetDefault(slog.Default())
	slog.SetDefault(slog.New(slog.DiscardHandler))
	synctest.Test(t, func(t *testing.T) {
		eng := streamtest.New(t)
		s := kit.Must(spool.Open(t.Context(), eng))(t)
		var target sink
		streamtest.Go(t, func(ctx context.Context) error { return s.Drain(ctx, &http.Client{Transport: &target}, "http://sink/") })

		var accepted strings.Builder
		requests := 0
		send := func() *httptest.ResponseRecorder {
			requests++
			body := strings.Repeat(fmt.Sprintf("%01023d\n", requests), 64)
			w := httptest.NewRecorder()
			s.ServeHTTP(w, httptest.NewRequest("POST", "/", strings.NewReader(body)))
			if w.Code == http.StatusAccepted {
				accepted.WriteString(body)
			}
			time.Sleep(10 * time.Millisecond)
			return w
		}
		for range 200 { // three times the bound
			kit.Eq(t, "status beside a healthy sink", send().Code, http.StatusAccepted)
		}

		target.setDown(true)
		for range 63 {
			kit.Eq(t, "status at the start of the outage", send().Code, http.StatusAccepted)
		}
		send() // this one reaches the bound
		time.Sleep(time.Hour)
		refused := send()
		kit.Eq(t, "status", refused.Code, http.StatusTooManyRequests)
		kit.Eq(t, "Retry-After", refused.Header().Get("Retry-After"), "1")
		kit.Contains(t, refused.Body.String(), "MaxBacklogBytes", "sink")

		target.setDown(false)
		time.Sleep(time.Second)
		kit.Eq(t, "status after the outage", send().Code, http.StatusAccepted)
		streamtest.WaitCaughtUp(t, eng, "sink")
		kit.Eq(t, "the sink has exactly the accepted lines", target.got.String() == accepted.String(), true)
	})
}

// The manual shows this test.
func TestRelayAnswersFull(t *testing.T) {
	eng := streamtest.New(t)
	service, err := spool.Open(t.Context(), eng)
	if err != nil {
		t.Fatal(err)
	}
	streamtest.FillTopic(t, eng, "lines")
	w := httptest.NewRecorder()
	service.ServeHTTP(w, httptest.NewRequest("POST", "/", strings.NewReader("a line")))
	if w.Code != http.StatusTooManyRequests {
		t.Errorf("status %d", w.Code)
	}
}
