package state_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
)

// startReader runs a reader without a Dir.
func (r *rig) startReader(program func(*state.Processor)) *instance {
	defer func(config state.Config) { r.config = config }(r.config)
	r.config.ReadOnly = true
	r.config.Dir = ""
	return r.start(program)
}

func (in *instance) viewForAMinute() error {
	ctx, cancel := context.WithTimeout(in.rig.Context(), time.Minute)
	defer cancel()
	return in.View(ctx, func(*state.View) error { return nil })
}

func TestReaderFollowsTheOwner(t *testing.T) {
	everywhere(t, func(r *rig) {
		reader := r.startReader(script)
		kit.Says(r, reader.viewForAMinute(), context.DeadlineExceeded, "no processor named p")
		kit.Eq(r, "topics", len(kit.Must(r.eng.Admin().Topics(r.Context()))(r)), 0)

		owner := r.start(summing)
		kit.Check(r, reader.Wait(r.Context(), r.send("a", 1)))
		reader.wantSums("a:1")
		r.send("a", 2)
		kit.Check(r, reader.CatchUp(r.Context()))
		reader.wantSums("a:3")
		for n := range int64(20) {
			owner.mustUpdate(func(tx *state.Tx) { sums.Put(tx, "a", n) })
			kit.Check(r, reader.CatchUp(r.Context()))
			reader.wantSums(fmt.Sprint("a:", n))
		}
		r.send("a", 1)
		r.settle()
		reader.wantSums("a:20")
		kit.Says(r, reader.Wait(r.Context(), stream.Receipt{Topic: "other"}), stream.ErrInvalidConfig, "neither an input")
	})
}

// A reader with the service's handlers and Dir takes over nothing.
func TestReaderChangesNothing(t *testing.T) {
	everywhere(t, func(r *rig) {
		r.config.Dir = r.TempDir()
		r.countThree()
		unread := r.send("a", 8)
		before := r.footprint()
		r.config.ReadOnly = true
		reader := r.start(summing)
		kit.Advance(time.Minute)
		reader.wantSums("a:7")
		_, err := events.Send(r.Context(), reader.Processor, "a", event{})
		for _, err := range []error{err, reader.update(func(*state.Tx) {}), reader.Erase(r.Context(), "a"), reader.Drain(r.Context())} {
			kit.Is(r, err, stream.ErrReadOnly)
		}
		kit.Eq(r, "topics and groups", r.footprint(), before)
		m := r.metrics()
		kit.Eq(r, "metrics", fmt.Sprint(m.IsReader, m.IsOwner, m.Lag, m.Err), "true false -1 <nil>")

		r.config.ReadOnly = false
		r.start(summing)
		kit.Check(r, reader.Wait(r.Context(), unread))
		reader.wantSums("a:15")
	})
}

// A reader's views report damage, and work again after the repair.
func TestReaderOfADamagedTopic(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.book("a", "b")
		file := r.export()
		r.loseOldest("a")
		reader := r.startReader(script)
		kit.Is(r, reader.viewForAMinute(), stream.ErrCorrupt)
		r.mustImport(file, replace)
		kit.Advance(2 * time.Minute)
		reader.wantSums("a:1 b:1")
	})
}

func TestReaderOfADeletedProcessor(t *testing.T) {
	everywhere(t, func(r *rig) {
		r.book("a")
		reader := r.startReader(script)
		reader.wantSums("a:1")
		r.deleteStateTopic()
		kit.Advance(time.Minute)
		kit.Says(r, reader.viewForAMinute(), context.DeadlineExceeded, "no processor named p")
		r.book("b")
		reader.wantSums("b:1")
	})
}
