package usercode_test

import (
	"log/slog"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// Functions run in order, also after one has ended its goroutine, and can tell that they are inside the queue.
func TestQueueKeepsOrderAcrossGoexit(t *testing.T) {
	var q usercode.Queue
	var ran []int
	for i := range 5 {
		q.Add(func() {
			if q.IsCurrent() {
				ran = append(ran, i)
			}
			<-q.Done() // does not wait for itself
			runtime.Goexit()
		})
	}
	kit.Check(t, q.Flush(t.Context()))
	kit.Eq(t, "ran", ran, []int{0, 1, 2, 3, 4})
	kit.Eq(t, "outside", q.IsCurrent(), false)
}

// A blocked function costs the callers of Notify one wait in all. They wait again once the queue has caught up.
func TestNotifyWaitsOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var q usercode.Queue
		release, start, ran := make(chan struct{}), time.Now(), 0
		q.Notify(func() { <-release })
		for range 10 {
			q.Notify(func() { ran++ })
		}
		kit.Eq(t, "waited", time.Since(start), usercode.Patience)
		close(release)
		synctest.Wait()
		q.Notify(func() {
			time.Sleep(time.Millisecond)
			ran++
		})
		kit.Eq(t, "ran", ran, 11)
	})
}

// gatedWriter collects text once its gate is open.
type gatedWriter struct {
	gate chan struct{}
	strings.Builder
}

func (w *gatedWriter) Write(p []byte) (int, error) {
	<-w.gate
	return w.Builder.Write(p)
}

// The records behind a blocked handler take bounded memory, and the handler hears how many were dropped.
func TestLoggerDropsAndSaysSo(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var q usercode.Queue
		out := &gatedWriter{gate: make(chan struct{})}
		logger := usercode.Logger(slog.NewTextHandler(out, nil), &q)
		for range 100_010 {
			logger.Info("x")
		}
		close(out.gate)
		kit.Check(t, q.Flush(t.Context()))
		written := strings.Count(out.String(), "msg=x")
		kit.Eq(t, "written", written, 100_000)
		kit.Eq(t, "notes", strings.Count(out.String(), `the handler was blocked" records=10`), 1)
	})
}
