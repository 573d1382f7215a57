package web_test

import (
	"context"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
	"github.com/runnelmq/runnel/stream/web"
)

const searchAll = "?topic=t&search=records&text=value"

// Each limit ends a search, and Continue finds the rest.
func TestSearchLimits(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		streamtest.CreateTopic(t, eng, "t", 3)
		for _, value := range numbered(60) {
			streamtest.Produce(t, eng, "t", value)
			time.Sleep(time.Minute)
		}
		slowly := func(*stream.Record) { time.Sleep(time.Second) }
		for _, o := range []web.Options{{SearchBytes: 1}, {SearchTime: time.Second, Hide: slowly}} {
			h := localPage(eng, &o)
			for _, address := range []string{searchAll, searchAll + "&since=2h"} {
				shows(t, get(t, h, address), "Continue")
				requireEachOnce(t, address, collect(t, h, address, rowLinks), 60)
			}
		}
	})
}

func TestSearchFields(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		streamtest.CreateTopic(t, eng, "t", 1)
		for _, key := range []string{"\x00\x01", "Key", "key"} {
			streamtest.ProduceRecords(t, eng, "t", stream.Record{Key: []byte(key)})
			time.Sleep(time.Hour)
		}
		h := localPage(eng, nil)
		for field, want := range map[[2]string]int{
			{"key", `"\x00\x01"`}: 1, {"key", "key"}: 1, {"key", "ke"}: 0, {"text", "KE"}: 2, {"offset", "1"}: 1,
			{"since", "90m"}: 1, {"since", "2000-01-01 00:30"}: 2, {"since", "946684800000"}: 3, {"offset", "3"}: 0,
		} {
			page := get(t, h, query("topic", "t", "search", "records", field[0], field[1]))
			kit.Eq(t, field[1], len(find(rowLinks, page)), want)
		}
		w := serve(t, h, request(t.Context(), http.MethodGet, searchAll+"&since=yesterday"))
		shows(t, w.Body.String(), `class="note bad sentence"`, `value="yesterday"`)
	})
}

// A third search is refused while two run. One whose visitor has left stops, and makes room.
func TestTwoSearchesAtATime(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		streamtest.CreateTopic(t, eng, "t", 1)
		for _, value := range numbered(50) {
			streamtest.Produce(t, eng, "t", value)
			time.Sleep(time.Hour)
		}
		var seen atomic.Int64
		h := localPage(eng, &web.Options{Hide: func(*stream.Record) {
			seen.Add(1)
			time.Sleep(10 * time.Millisecond)
		}})
		ctx, leave := context.WithCancel(t.Context())
		var searches sync.WaitGroup
		for range 2 {
			searches.Go(func() { serve(t, h, request(ctx, http.MethodGet, searchAll)) })
		}
		synctest.Wait()
		third := serve(t, h, request(t.Context(), http.MethodGet, searchAll))
		leave()
		searches.Wait()
		kit.Eq(t, "status of the third", third.Code, http.StatusTooManyRequests)
		kit.Eq(t, "stopped early", seen.Load() < 50, true)
		kit.Eq(t, "records", len(find(rowLinks, get(t, h, searchAll))), 50)
	})
}
