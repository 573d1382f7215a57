package state_test

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
)

// eraseAnn returns the error of Erase, except the one with which a cluster says that it has not compacted yet.
func eraseAnn(r *rig, erase func(ctxType, ...string) error) error {
	err := erase(r.Context(), "ann")
	if r.broker != nil && err != nil && strings.Contains(err.Error(), "the cluster removes them") {
		return nil
	}
	return err
}

// slowSumming handles a record only after a number of attempts, which take 25 s.
func slowSumming(p *state.Processor) {
	var attempts atomic.Int64
	events.Handle(p, func(ctx ctxType, tx *state.Tx, e record) error {
		if attempts.Add(1)%9 != 0 {
			return errBroken
		}
		return addToSum(ctx, tx, e)
	})
}

// Unread input does not bring an erased key back, for however long it takes while it advances.
func TestEraseWaitsForUnreadInput(t *testing.T) {
	everywhere(t, func(r *rig) {
		for _, key := range []string{"ann", "bob", "ann", "bob", "ann"} {
			r.send(key, 1)
		}
		p := r.start(slowSumming)
		kit.Check(r, eraseAnn(r, p.Erase))
		kit.Eq(r, "it has waited for over a minute", time.Since(epoch) > time.Minute, true)
		r.settle()
		p.wantSums("bob:2")
	})
}

func TestEraseOfShardsWaitsForUnreadInput(t *testing.T) {
	everywhere(t, func(r *rig) {
		r.ensure(events.Topic, stream.TopicConfig{Partitions: 2})
		r.send("ann", 1)
		r.send("ann", 1)
		shards := kit.Must(state.NewShards(r.client, r.config, 2, slowSumming))(r)
		in := r.launch(shards.Run)
		in.Processor = shards.For("ann")
		kit.Check(r, eraseAnn(r, shards.Erase))
		r.settle()
		in.wantSums("")
	})
}

// Behind a stuck handler, Erase gives up after a minute. It has erased the key, which is gone from the start.
func TestEraseGivesUp(t *testing.T) {
	everywhere(t, func(r *rig) {
		r.send("ann", 1)
		r.send("bad", 1)
		r.send("ann", 1)
		p := r.start(func(p *state.Processor) {
			events.Handle(p, func(ctx ctxType, tx *state.Tx, e record) error {
				if e.Key == "bad" {
					return errBroken
				}
				return addToSum(ctx, tx, e)
			})
		})
		kit.Advance(10 * time.Second)
		p.wantSums("ann:1")
		brief, cancel := context.WithTimeout(r.Context(), time.Second)
		defer cancel()
		kit.Says(r, p.Erase(brief, "ann"), context.DeadlineExceeded, "stuck on events-0 offset 1")
		p.wantSums("")

		began := time.Now()
		err := p.Erase(r.Context(), "ann")
		kit.Says(r, err, stream.ErrNotErased, "offsets 1 to 2 of events-0 are left")
		kit.Says(r, err, stream.ErrNotErased, "stuck on events-0 offset 1")
		kit.Eq(r, "the wait", time.Since(began).Round(10*time.Second), time.Minute)
		for _, stored := range r.read(stateTopic) {
			isOfAnn := string(stored.Key) == form.Key(form.KindTable, sums.Name, "ann")
			kit.Eq(r, "the engine has an old value", isOfAnn && stored.Value != nil && r.broker == nil, false)
		}
	})
}

// No input advances while a script is the owner, so its Erase does not wait.
func TestEraseByAScript(t *testing.T) {
	everywhere(t, func(r *rig) {
		r.send("ann", 1)
		p := r.start(summing)
		r.settle()
		p.stop()
		s := r.start(script)
		kit.Check(r, eraseAnn(r, s.Erase))

		s.mustUpdate(func(tx *state.Tx) { sums.Put(tx, "ann", 1) })
		r.send("ann", 1)
		ctx, cancel := context.WithTimeout(r.Context(), 10*time.Second)
		defer cancel()
		kit.Says(r, s.Erase(ctx, "ann"), stream.ErrNotErased, "offsets 1 to 1 of events-0 are left")
		s.wantSums("")
		kit.Says(r, s.CatchUp(ctx), context.DeadlineExceeded, "no instance with inputs")
	})
}

// A call keeps the values that it deletes in memory, so each transaction of an Erase takes only a batch of them.
func TestEraseOfLargeValues(t *testing.T) {
	onEngine(t, func(r *rig) {
		const count, size = 24, form.MaxBatchBytes / 8
		p := r.start(script)
		p.mustUpdate(func(tx *state.Tx) {
			for i := range count {
				blobs.Put(tx, state.Key("ann", fmt.Sprint(i)), make([]byte, size))
			}
		})
		before := r.checkpoint().Number
		kit.Check(r, p.Erase(r.Context(), "ann"))
		kit.Eq(r, "transactions", r.checkpoint().Number-before, 4) // three with values, and the one that counts the erasure
		kit.Eq(r, "keys", r.metrics().Keys, 0)
	})
}
