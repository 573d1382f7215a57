package main

import (
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

const day = 24 * time.Hour

// A webhook is delivered once for its id, whether the repeat comes before the delivery or after a power cut.
func TestRepeatsAreDropped(t *testing.T) {
	inWorld(t, takes(time.Second), func(w *world) {
		w.put("ann/1", "first")
		w.put("ann/1", "repeat")
		time.Sleep(time.Hour)
		w.powerCut()
		w.put("ann/1?urgent=true", "late repeat")
		w.put("bob/1", "other")
		w.wantArrivals("0s ann.test first", "1h0m0s bob.test other")
	})
}

// A customer gets its webhooks one at a time and in order, and holds up no other customer.
func TestOrderAndLimitForEachCustomer(t *testing.T) {
	inWorld(t, takes(10*time.Second), func(w *world) {
		for _, id := range []string{"1", "2", "3"} {
			w.put("ann/"+id, id)
		}
		time.Sleep(time.Second)
		w.put("bob/1", "1")
		w.wantArrivals("0s ann.test 1", "1s bob.test 1", "10s ann.test 2", "20s ann.test 3")
	})
}

// Retry-After sets the time of the next attempt, within bounds. Later webhooks of the customer wait behind it.
func TestRetryAfter(t *testing.T) {
	for header, wait := range map[string]string{
		"120":                           "2m0s",
		"Sat, 01 Jan 2000 00:05:00 GMT": "5m0s", // virtual time begins at midnight of this day
		"4000000000":                    "6h0m0s",
		"soon":                          "1s", // the queue's backoff
	} {
		var requests atomic.Int32
		busyOnce := func(answer http.ResponseWriter, _ *http.Request) {
			if requests.Add(1) == 1 {
				answer.Header().Set("Retry-After", header)
				answer.WriteHeader(http.StatusTooManyRequests)
			}
		}
		inWorld(t, busyOnce, func(w *world) {
			w.put("ann/1", "1")
			w.put("ann/2", "2")
			w.wantArrivals("0s ann.test 1", wait+" ann.test 1", wait+" ann.test 2")
		})
	}
}

// A delayed webhook keeps its time through a power cut, and holds up no later one.
func TestSendInTwoHours(t *testing.T) {
	inWorld(t, accepts, func(w *world) {
		w.put("ann/1?delay=2h", "later")
		w.put("ann/2", "now")
		time.Sleep(time.Hour)
		w.powerCut()
		time.Sleep(time.Hour)
		w.wantArrivals("0s ann.test now", "2h0m0s ann.test later")
	})
}

// A retry has the same idempotency key. A new webhook has another, even if its id has been used before.
func TestIdempotencyKeys(t *testing.T) {
	keys := make(chan string, 3)
	customer := func(answer http.ResponseWriter, r *http.Request) {
		keys <- r.Header.Get("Idempotency-Key")
		if len(keys) == 1 {
			answer.WriteHeader(http.StatusServiceUnavailable)
		}
	}
	inWorld(t, customer, func(w *world) {
		w.put("ann/1", "first")
		time.Sleep(queueConfig.DedupWindow + time.Hour)
		w.put("ann/1", "second")
		time.Sleep(time.Minute)
	})
	close(keys)
	if first, retry, second := <-keys, <-keys, <-keys; retry != first || second == first || second == "" {
		t.Errorf("the keys are %q, %q and %q", first, retry, second)
	}
}

// The report comes once each night, and once for the nights that the service was down.
func TestNightlyReport(t *testing.T) {
	inWorld(t, http.NotFound, func(w *world) {
		w.put("ann/1", "")
		time.Sleep(2 * day)
		w.stop()
		time.Sleep(3 * day)
		w.powerCut()
		time.Sleep(time.Minute)
		if _, log := w.seen(); strings.Count(log, `"nightly report" failed=map[ann:1]`) != 3 {
			w.Fatalf("want 3 reports in\n%s", log)
		}
	})
}

// Each state shows under the webhook's id, and a cancel ends a webhook in each.
func TestStatusAndCancel(t *testing.T) {
	customer := func(answer http.ResponseWriter, r *http.Request) {
		switch r.Header.Get("Webhook-Name") {
		case "ann/slow":
			takes(20*time.Second)(answer, r)
		case "bob/refused":
			answer.WriteHeader(http.StatusBadRequest)
		case "bob/busy":
			answer.Header().Set("Retry-After", "60")
			answer.WriteHeader(http.StatusServiceUnavailable)
		}
	}
	inWorld(t, customer, func(w *world) {
		for _, webhook := range []string{"ann/done", "ann/slow", "ann/next", "bob/refused", "bob/busy"} {
			w.put(webhook, webhook)
			time.Sleep(time.Second)
		}
		w.put("ann/later?delay=1h", "")
		w.wantStatus("ann/done", stream.JobFinished, 1)
		w.wantStatus("ann/slow", stream.JobInWork, 1)
		w.wantStatus("ann/next", stream.JobHeld, 0)
		w.wantStatus("bob/refused", stream.JobDead, 1)
		if got := w.wantStatus("bob/busy", stream.JobRetrying, 1); !strings.Contains(got.Error, "503") {
			w.Errorf("the error is %q", got.Error)
		}
		if got := w.wantStatus("ann/later", stream.JobScheduled, 0); time.Until(got.Due) != time.Hour {
			w.Errorf("it is due at %v", got.Due)
		}

		w.call("DELETE", "ann/done", "", http.StatusNotFound)
		for _, webhook := range []string{"ann/next", "ann/slow", "ann/later", "bob/refused", "bob/busy"} {
			w.call("DELETE", webhook, "", http.StatusNoContent)
			time.Sleep(time.Second)
			w.call("GET", webhook, "", http.StatusNotFound)
		}
		time.Sleep(2 * time.Hour)
		w.wantArrivals("0s ann.test ann/done", "1s ann.test ann/slow", "3s bob.test bob/refused", "4s bob.test bob/busy")
	})
}

// When all workers are busy, the first that are free take the urgent webhooks, although others have waited longer.
func TestUrgentFirst(t *testing.T) {
	inWorld(t, takes(25*time.Second), func(w *world) {
		for i := range 20 {
			w.put(fmt.Sprintf("c%d/1", i), "normal")
			time.Sleep(time.Second)
		}
		w.put("ann/1?urgent=true", "urgent")
		w.put("bob/1?urgent=true", "urgent")
		streamtest.WaitCaughtUp(w, w.eng, queueConfig.Group)
		arrivals, _ := w.seen()
		if next := arrivals[queueConfig.Workers:]; next[0] != "25s ann.test urgent" || next[1] != "26s bob.test urgent" {
			w.Fatalf("the customers got %q", arrivals)
		}
	})
}

// Delivered webhooks leave the disk, also behind one that is due much later. Failed ones go after a week.
func TestDiskIsBounded(t *testing.T) {
	bobIsGone := func(answer http.ResponseWriter, r *http.Request) {
		if r.URL.Host == "bob.test" {
			answer.WriteHeader(http.StatusGone)
		}
	}
	inWorld(t, bobIsGone, func(w *world) {
		w.put("ann/reminder?delay=240h", "later")
		w.put("bob/1", "failed")
		for i := range 10 {
			w.put(fmt.Sprint("ann/", i), strings.Repeat("x", maxBody))
		}
		time.Sleep(time.Hour)
		streamtest.RequireValues(w, streamtest.ReadAll(w, w.eng, normal), "later", "failed")
		time.Sleep(11 * day)
		streamtest.RequireValues(w, streamtest.ReadAll(w, w.eng, normal))
	})
}

// A stop lets a quick delivery finish, and cuts a slow one short without using its attempt. The next start goes on.
func TestCleanStop(t *testing.T) {
	customer := func(answer http.ResponseWriter, r *http.Request) {
		takes(map[string]time.Duration{"ann.test": 3 * time.Second, "bob.test": 20 * time.Second}[r.URL.Host])(answer, r)
	}
	inWorld(t, customer, func(w *world) {
		w.put("ann/1", "quick")
		time.Sleep(time.Second)
		w.put("bob/1", "slow")
		time.Sleep(time.Second)
		w.stop()
		w.powerCut()
		w.wantArrivals("0s ann.test quick", "1s bob.test slow", "7s bob.test slow")
		w.wantStatus("bob/1", stream.JobFinished, 1)
	})
}

// Nothing is sent for a customer that is not configured, or no longer, and a redirect is not followed.
func TestOnlyConfiguredURLsGetWebhooks(t *testing.T) {
	inWorld(t, http.RedirectHandler("https://elsewhere.test/", http.StatusTemporaryRedirect).ServeHTTP, func(w *world) {
		w.call("PUT", "eve/1", "unknown", http.StatusNotFound)
		w.put("ann/1", "redirected")
		w.put("bob/1?delay=1h", "removed")
		time.Sleep(time.Minute)
		w.stop()
		delete(w.urls, "bob")
		w.powerCut()
		time.Sleep(time.Hour)
		w.wantArrivals("0s ann.test redirected")
		w.wantStatus("ann/1", stream.JobDead, 1)
	})
}

// A request that is wrong, or that the disk has no room for, gets an error and sends nothing.
func TestRefusedRequests(t *testing.T) {
	inWorld(t, accepts, func(w *world) {
		for _, webhook := range []string{"ann/1?delay=soon", "ann/1?delay=-1h", "ann/1?delay=9999h", "ann/a%0Ab"} {
			w.call("PUT", webhook, "", http.StatusBadRequest)
		}
		w.call("PUT", "ann/1", strings.Repeat("x", maxBody+1), http.StatusBadRequest)
		makeRoom := streamtest.FillDisk(w, w.eng)
		w.call("PUT", "ann/1", "", http.StatusServiceUnavailable)
		makeRoom()
		w.wantArrivals()
	})
}

func TestCustomerFlag(t *testing.T) {
	for setting, isValid := range map[string]bool{
		"ann=https://ann.test/hook?a=b": true, "ann": false, "ann=ann.test": false, "a/b=https://ann.test": false,
	} {
		if err := (customers{}).add(setting); (err == nil) != isValid {
			t.Errorf("%s: %v", setting, err)
		}
	}
}
