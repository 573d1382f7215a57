package state_test

import (
	"context"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/processor"
	"github.com/runnelmq/runnel/internal/processor/owner"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// callCounter is a decoded record whose handler only counts.
type callCounter struct{ atomic.Int64 }

func (c *callCounter) Handle(context.Context, *owner.Call) error {
	c.Add(1)
	return nil
}

// A panic on the second core leaves its record to the loop. No known type causes one, so the test uses the package below.
func TestPanicWhileDecodingAhead(t *testing.T) {
	if runtime.GOMAXPROCS(0) < 2 {
		t.Skip("needs a second core")
	}
	streamtest.Run(t, func(t *testing.T, e *stream.Engine) {
		const records = 500
		streamtest.Produce(t, e, "in", slices.Repeat([]string{"1"}, records)...)
		var calls callCounter
		var first sync.Once
		panicking := make(chan struct{})
		p := processor.New(e, processor.Config{Name: "p", Idle: time.Minute, Logger: new(kit.Log).Logger()})
		p.HandleInput("in", owner.Input{
			Prepare: func(*stream.Record) owner.Decoded {
				first.Do(func() { close(panicking) })
				panic("in the decoder")
			},
			Decode: func(r *stream.Record, _ owner.Decoded) (owner.Decoded, time.Time, error) {
				if r.Offset == 10 { // the loop must not overtake the second core
					<-panicking
				}
				return &calls, time.Time{}, nil
			},
		})
		streamtest.Go(t, p.Run)
		kit.Check(t, p.CatchUp(t.Context()))
		kit.Eq(t, "calls", calls.Load(), records)
	})
}
