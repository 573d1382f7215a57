package processor

import (
	"context"
	"fmt"
	"strings"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/stream"
)

// Erase is state.Processor.Erase.
func (p *Processor) Erase(ctx context.Context, keys []string) error {
	if err := p.checkCaller(ctx, "Erase"); err != nil {
		return err
	}
	var erasure int64 // its number in the checkpoints
	for left := keys; len(left) > 0; {
		var done int
		if err := p.Update(ctx, func(_ context.Context, c *Call) error {
			done = c.erase(left)
			c.isErasure = done == len(left)
			erasure = c.term.checkpoint.Erasures + 1
			return nil
		}); err != nil {
			return err
		}
		left = left[done:]
	}
	if len(keys) == 0 {
		return nil
	}
	end, err := p.stateEnd(ctx) // later values are new ones
	if err != nil {
		return err
	}

	cause := "the cluster removes them when it next compacts the topic, which MaxCompactionLag hastens"
	if engine := internals.EngineOf(p.client); engine != nil {
		if _, err := engine.Compact(ctx, p.config.StateTopic()); err != nil {
			return err
		}
		cause = "min.compaction.lag.ms keeps them for now, or a call has written them meanwhile"
	}
	if err := p.await(ctx, func(s *status) bool { return s.state != nil && s.purged >= erasure }); err != nil {
		return err
	}
	left, err := p.countValues(ctx, keys, end)
	if left > 0 && err == nil {
		return fmt.Errorf("%w: %d in %s; %s", stream.ErrNotErased, left, p.config.StateTopic(), cause)
	}
	return err
}

// erase deletes the entries of keys in all collections, until the call is as large as a batch. It returns how many keys are done.
func (c *Call) erase(keys []string) (done int) {
	collections := c.collections()
	for _, key := range keys {
		for _, prefix := range collections {
			under := Under(key)
			if form.KindOf(prefix) == form.KindWindow && sabotage.On(sabotage.EraseSparesWindows) {
				continue
			}
			if form.KindOf(prefix) == form.KindWindow {
				under = cache.Span{From: form.Escape(under.From), To: form.Escape(under.To)}
			}
			c.Reading.eachEntry(spanOf(prefix, under), func(stateKey string, _ form.Entry) bool {
				c.delete(stateKey)
				return c.size() < maxBatchBytes
			})
			if c.size() >= maxBatchBytes {
				return done
			}
		}
		done++
	}
	return done
}

// collections returns the prefixes of all tables, windows and timers that have entries, also of those that the program no longer knows.
func (c *Call) collections() (prefixes []string) {
	for _, kind := range []form.Kind{form.KindTable, form.KindWindow, form.KindTimer} {
		for span := cache.Prefixed(kind.Prefix()); ; {
			key, err := cache.First(c.term.work, span)
			c.Reading.Fail(err)
			name, _, ok := form.SplitKey(key)
			if !ok {
				break
			}
			prefixes = append(prefixes, form.Key(kind, name, ""))
			span.From = cache.Prefixed(prefixes[len(prefixes)-1]).To
		}
	}
	return prefixes
}

// countValues reads the state topic up to an offset, and counts the values of some keys. Replaced and aborted ones count too.
func (p *Processor) countValues(ctx context.Context, keys []string, end int64) (count int64, _ error) {
	isErased := map[string]bool{}
	for _, key := range keys {
		isErased[key] = true
	}
	consumer, err := p.newReader(ctx, stream.ConsumerConfig{Reset: stream.ResetEarliest, Reuse: true, MaxWait: longestWait})
	if err != nil {
		return 0, err
	}
	defer closeClient(consumer)
	if err := consumer.Assign(p.statePartition()); err != nil {
		return 0, err
	}

	read := internals.CatchUp{Admin: p.admin, Consumer: consumer, IsTailing: true}
	read.Visit = func(records []stream.Record) error {
		for _, r := range records {
			if key, ok := form.UserKey(string(r.Key)); ok && r.Value != nil && r.Offset < end && isUnder(key, isErased) {
				count++
			}
		}
		return nil
	}
	err = read.To(ctx, stream.Offsets{p.statePartition(): {Offset: end}})
	return count, err
}

// isUnder reports whether a key, or its first parts, are among keys.
func isUnder(key string, keys map[string]bool) bool {
	for !keys[key] {
		last := strings.LastIndex(key, form.Separator)
		if last < 0 {
			return false
		}
		key = key[:last]
	}
	return true
}

// purgeAfterErasures removes old values from the caches' files after each erasure, on the owner and on the standbys alike.
func (r *run) purgeAfterErasures(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-r.erased:
		}
		r.mu.Lock()
		shown := r.mu.status
		r.mu.Unlock()
		if shown.state == nil || shown.purged == shown.checkpoint.Erasures {
			continue
		}

		if shown.lookups != nil {
			_ = shown.lookups.Purge() // one that has failed is removed
		}
		if shown.state.Purge() != nil {
			continue // the next cache is purged when it is shown
		}
		r.publish(func(s *status) {
			if s.state == shown.state {
				s.purged = shown.checkpoint.Erasures
			}
		})
	}
}
