package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

const day = 24 * time.Hour

// testShop is the shop in virtual time, which starts at midnight. It records the calls to the outside.
type testShop struct {
	*testing.T
	dir  string
	shop *shop
	stop func()

	mu       sync.Mutex
	calls    []string
	keys     map[string]string // from an idempotency key to its call
	failures map[string]int    // how often a call is still to fail
}

func withShop(t *testing.T, failures map[string]int, fn func(s *testShop)) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		s := &testShop{T: t, dir: t.TempDir(), keys: map[string]string{}, failures: failures}
		s.start(eng)
		fn(s)
	})
}

func (s *testShop) start(eng *stream.Engine) {
	shop, err := openShop(s.Context(), eng, s.dir, s.call)
	require(s.T, err)
	s.shop = shop
	s.stop = streamtest.Go(s, func(ctx context.Context) error {
		defer shop.db.Close()
		return shop.run(ctx)
	})
}

func (s *testShop) powerCut() {
	eng := streamtest.PowerCut(s, s.shop.eng)
	s.stop()
	s.start(eng)
}

func (s *testShop) call(_ context.Context, service, request, key string) (string, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	call := service + " " + request
	s.calls = append(s.calls, call)
	if earlier, ok := s.keys[key]; ok && earlier != call {
		s.Errorf("%q has the key of %q", call, earlier)
	}
	s.keys[key] = call
	if s.failures[call] > 0 {
		s.failures[call]--
		return "", errors.New("the service is down")
	}
	return service + ":" + request, nil
}

// request takes a method and a path. want is the start of the status and the answer.
func (s *testShop) request(request, want string) {
	s.Helper()
	method, path, _ := strings.Cut(request, " ")
	w := httptest.NewRecorder()
	s.shop.routes().ServeHTTP(w, httptest.NewRequestWithContext(s.Context(), method, path, http.NoBody))
	if got := fmt.Sprint(w.Code, " ", w.Body); !strings.HasPrefix(got, want) {
		s.Fatalf("%s: got %q, want %q", request, got, want)
	}
}

// after lets time pass, and checks the calls since the last check, in any order.
func (s *testShop) after(d time.Duration, want ...string) {
	s.Helper()
	time.Sleep(d)
	s.mu.Lock()
	defer s.mu.Unlock()
	slices.Sort(s.calls)
	slices.Sort(want)
	if !slices.Equal(s.calls, want) {
		s.Fatalf("calls: got %q, want %q", s.calls, want)
	}
	s.calls = nil
}

func (s *testShop) sellTea(ids ...string) {
	s.request("PUT /products/tea", "200")
	for _, id := range ids {
		s.request("PUT /orders/"+id+"?product=tea&email=ann", "200")
	}
	time.Sleep(time.Minute)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.calls = nil
}

func TestOrderIsChargedAndCountedOnce(t *testing.T) {
	withShop(t, map[string]int{"invoice 1": 1}, func(s *testShop) {
		s.request("PUT /orders/1?product=tea&email=ann", "404")
		s.sellTea()
		s.request("PUT /orders/1?product=tea&email=ann", "200")
		s.after(time.Minute, "charge 1", "invoice 1", "invoice 1", "mail ann invoice:1")
		s.request("PUT /orders/1?product=tea&email=ann", "200")
		s.request("PUT /orders/"+strings.Repeat("x", 255)+"?product=tea", "400")
		s.request("GET /results/order-1", `200 "invoice:1"`)

		s.request("PUT /reports/bob?schedule=never", "400")
		s.request("PUT /reports/bob?schedule=0+3+*+*+*", "200")
		s.powerCut()
		s.after(day, "mail bob 1 sold by 2000-01-01 03:00:00")
		s.request("DELETE /reports/bob", "200")
		s.after(day)
	})
}

func TestEditsAreIndexedOnceAndGetTheirThumbnails(t *testing.T) {
	withShop(t, map[string]int{"resize bad": 3}, func(s *testShop) {
		s.request("PUT /products/tea?photo=a", "200")
		s.after(4*time.Second, "resize a", "publish gallery-tea resize:a")
		s.request("PUT /products/tea?photo=b&photo=bad&photo=c", "200")
		time.Sleep(4 * time.Second)
		s.powerCut()
		s.after(time.Minute, "index tea", "resize b", "resize bad", "resize bad", "resize bad", "resize c",
			"publish gallery-tea resize:b,resize:c")
		s.request("GET /results/gallery-tea", `200 {"Files":["resize:b","resize:c"],"Missing":{"bad":"child`)
	})
}

func TestEditWaitsForItsOwnThumbnails(t *testing.T) {
	withShop(t, nil, func(s *testShop) {
		for _, photo := range []string{"a", "b", "c"} {
			s.request("PUT /products/tea?wait&photo="+photo, `200 {"Files":["resize:`+photo+`"]`)
		}
	})
}

func TestRefundsWaitThreeDays(t *testing.T) {
	withShop(t, nil, func(s *testShop) {
		s.sellTea("1", "2")
		s.request("PUT /refunds/1", "200 requested\n")
		s.request("PUT /refunds/1", "200 requested before")
		s.request("PUT /refunds/2", "200")
		s.request("PUT /refunds/3", "404")
		s.after(approvalTime - time.Hour)
		s.powerCut()
		s.request("PUT /refunds/1/approval", "200")
		s.after(2*time.Hour, "refund 1", "mail ann refund:1")
		s.request("GET /results/refund-2", `200 "not approved"`)
		s.request("PUT /refunds/2/approval", "404")
	})
}

func require(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
