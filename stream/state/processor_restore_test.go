package state_test

import (
	"log/slog"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// A restored server gives offsets out again. An instance that has run on does not take the new records for those that it has handled.
func TestWaitAfterARestore(t *testing.T) {
	kit.Slow(t)
	t.Parallel()
	for _, role := range []string{"owner", "standby", "reader"} {
		for _, method := range []string{"Wait", "CatchUp"} {
			t.Run(role+"/"+method, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) { waitAfterARestore(t, role, method) })
			})
		}
	}
}

func waitAfterARestore(t *testing.T, role, method string) {
	r := &rig{T: t, broker: streamtest.Kafka(t, streamtest.WithRemote(stream.Remote{Interval: time.Minute}))}
	r.config = state.Config{Name: "p", Logger: slog.New(slog.NewTextHandler(t.Output(), nil))}
	r.eng = r.broker.Engine
	r.client = r.connect()
	in := r.start(summing)
	kit.Check(r, in.Wait(r.Context(), r.send("a", 1)))
	r.client = r.connect()
	switch role {
	case "standby":
		in = r.start(summing)
	case "reader":
		in = r.startReader(script)
	}
	in.wantSums("a:1")
	kit.Check(r, r.eng.WaitRemote(r.Context()))
	lost := r.send("lost", 1)
	kit.Check(r, in.Wait(r.Context(), lost))

	kit.Advance(time.Second)
	r.eng = streamtest.LoseDisk(t, r.eng)
	receipt := r.send("a", 2)
	kit.Eq(r, "the offset after the restore", receipt.Offset, lost.Offset)
	if method == "Wait" {
		kit.Check(r, in.Wait(r.Context(), receipt))
	} else {
		kit.Check(r, in.CatchUp(r.Context()))
	}
	in.wantSums("a:3")
}

// The record of a producer whose clock is fast looks like one after a restore. A busy processor does not keep its Wait until that time.
func TestWaitForARecordFromAFastClock(t *testing.T) {
	t.Parallel()
	inBubble(t, true, func(r *rig) {
		in := r.start(summing)
		kit.Check(r, in.Wait(r.Context(), r.send("a", 1)))
		for _, kind := range []string{"Metadata", "ListOffsets", "Fetch"} {
			r.broker.Delay(r, streamtest.Match{Kind: kind}, 20*time.Millisecond)
		}
		var traffic sync.WaitGroup
		defer traffic.Wait()
		traffic.Go(func() {
			for range 100 {
				r.send("b", 1)
				time.Sleep(50 * time.Millisecond)
			}
		})

		began := time.Now()
		ahead := eventRecord("a", 2, time.Time{})
		ahead.Timestamp = began.Add(time.Minute)
		kit.Check(r, in.Wait(r.Context(), r.sendTo(nil, 0, ahead)))
		if waited := time.Since(began); waited > 2*time.Second {
			r.Errorf("Wait has taken %v", waited)
		}
	})
}
