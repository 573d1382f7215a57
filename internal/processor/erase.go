package processor

import (
	"context"
	"fmt"
	"strings"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/poll"
	"github.com/runnelmq/runnel/internal/processor/tables"
	"github.com/runnelmq/runnel/stream"
)

// Erase is state.Processor.Erase.
func (p *Processor) Erase(ctx context.Context, keys []string) error {
	if err := p.host.checkWriter(ctx, "Erase"); err != nil {
		return err
	}
	if len(keys) == 0 {
		return nil
	}
	if _, err := p.awaitTerm(ctx); err != nil {
		return err
	}
	if err := p.host.checkAllRead(ctx); err != nil && ctx.Err() == nil {
		p.host.logger.Warn("Erase may overtake unread input, whose handlers can write the keys again; call CatchUp first", "cause", err)
	}

	erasedAt := p.host.nextErasedAt()
	if s := p.host.board.read(); s.kept != nil && s.kept.Path() != "" {
		if err := p.erasing.LockWithin(ctx); err != nil {
			return err
		}
		defer p.erasing.Unlock()
		erasedAt = p.host.nextErasedAt() // another call may have had its turn meanwhile
		if err := s.kept.Erase(ctx, keys, erasedAt, p.host.eraseSome); err != nil {
			return err
		}
	}

	var erasure int64 // its number in the checkpoints
	for left := keys; len(left) > 0; {
		var done int
		if err := p.Update(ctx, func(_ context.Context, c *Call) error {
			done = c.Erase(left)
			c.isErasing = true
			if done == len(left) {
				c.erasedAt = erasedAt
			}
			erasure = c.term.checkpoint.Erasures + 1
			return nil
		}); err != nil {
			return err
		}
		left = left[done:]
	}
	end, err := p.host.source.End(ctx) // later values are new ones
	if err != nil {
		return err
	}

	cause := "the cluster removes them when it next compacts the topic, which MaxCompactionLag hastens"
	if engine := internals.EngineOf(p.host.client); engine != nil {
		if _, err := engine.Compact(ctx, p.host.config.StateTopic()); err != nil {
			return err
		}
		cause = "min.compaction.lag.ms keeps them for now, or a call has written them meanwhile"
	}
	if err := p.host.board.await(ctx, func(s *status) bool { return s.State != nil && s.Purged >= erasure }); err != nil {
		return err
	}
	left, err := p.countValues(ctx, keys, end)
	if left > 0 && err == nil {
		return fmt.Errorf("%w: %d in %s; %s", stream.ErrNotErased, left, p.host.config.StateTopic(), cause)
	}
	return err
}

func (h *host) nextErasedAt() int64 { return h.board.read().Checkpoint.NextErasedAt(h.source.Wall()) }

// eraseSome is a follower.Eraser, for a cache that no term works on.
func (h *host) eraseSome(c cache.Cache, digest form.Digest, keys []string) ([]cache.Pair, form.Digest, []string, error) {
	state, err := tables.New(&newProgram(h).schema, c, digest)
	if err != nil {
		return nil, digest, keys, err
	}
	defer state.Rest()
	call := state.Begin(form.None, form.None)
	done := call.Erase(keys)
	changes, after := state.Seal()
	return changes, after, keys[done:], call.Reading.Err()
}

// countValues reads the state topic up to an offset, and counts the values of some keys. Replaced and aborted ones count too.
func (p *Processor) countValues(ctx context.Context, keys []string, end int64) (count int64, _ error) {
	isErased := map[string]bool{}
	for _, key := range keys {
		isErased[key] = true
	}
	consumer, err := p.host.source.NewConsumer(ctx, stream.ConsumerConfig{Reset: stream.ResetEarliest, Reuse: true, MaxWait: poll.LongestWait})
	if err != nil {
		return 0, err
	}
	defer poll.Close(consumer)
	if err := consumer.Assign(p.host.source.Partition()); err != nil {
		return 0, err
	}

	read := internals.CatchUp{Admin: p.host.admin, Consumer: consumer, IsTailing: true}
	read.Visit = func(records []stream.Record) error {
		for _, r := range records {
			if key, ok := form.UserKey(string(r.Key)); ok && r.Value != nil && r.Offset < end && isUnder(key, isErased) {
				count++
			}
		}
		return nil
	}
	err = read.To(ctx, stream.Offsets{p.host.source.Partition(): {Offset: end}})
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
