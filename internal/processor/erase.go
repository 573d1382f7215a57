package processor

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/poll"
	"github.com/runnelmq/runnel/internal/processor/status"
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
	if _, err := p.writer.AwaitTerm(ctx); err != nil {
		return err
	}
	return p.host.erase(ctx, keys, []*Processor{p}, nil)
}

// erase erases keys in the shards that this instance owns, and checks that the others have done so too.
func (h *host) erase(ctx context.Context, keys []string, own, others []*Processor) error {
	erasures := map[*Processor]int64{}
	ends := map[*Processor]int64{} // later values are new ones
	for _, p := range own {
		var err error
		if erasures[p], err = p.writer.Erase(ctx, keys); err == nil {
			ends[p], err = p.host.Source.End(ctx)
		}
		if err != nil {
			return p.host.About(err)
		}
	}

	cause := "the cluster removes them when it next compacts the topic, for which MaxCompactionLag sets a deadline"
	if engine := internals.EngineOf(h.Client); engine != nil {
		if _, err := engine.Compact(ctx, h.Config.StateTopic()); err != nil {
			return err
		}
		cause = "min.compaction.lag.ms keeps them for now, or a call has written them meanwhile"
	}
	for p, erasure := range erasures {
		isPurged := func(s *status.Status) bool {
			return (s.State != nil && s.Purged >= erasure) || (s.IsElsewhere() && !s.HasFiles)
		}
		if err := p.host.Monitor.Await(ctx, isPurged); err != nil {
			return err
		}
	}
	for _, p := range others {
		var err error
		if ends[p], err = p.host.Source.End(ctx); err == nil {
			err = p.checkErased(ctx, keys)
		}
		if err != nil {
			return p.host.About(err)
		}
	}

	var left int64
	for p, end := range ends {
		count, err := p.countValues(ctx, keys, end)
		if err != nil {
			return err
		}
		left += count
	}
	if left > 0 {
		return fmt.Errorf("%w: %d in %s; %s", stream.ErrNotErased, left, h.Config.StateTopic(), cause)
	}
	return nil
}

// checkErased returns NotOwner if the shard of another instance has not erased these keys, or has one of them again. Its
// caches can have old values of a key that the log no longer has.
func (p *Processor) checkErased(ctx context.Context, keys []string) error {
	last, err := p.host.Source.Last(ctx)
	if err != nil {
		return err
	}
	if !slices.Contains(last.Checkpoint.Erased, form.ErasureTag(keys)) {
		return p.host.NotOwner()
	}
	isErased := matcherOf(keys)
	live := map[string]bool{}
	err = p.host.Source.ReadAll(ctx, func(records []stream.Record) error {
		for _, r := range records {
			if r.Value == nil {
				delete(live, string(r.Key))
			} else if isErased(r.Key) {
				live[string(r.Key)] = true
			}
		}
		return nil
	})
	if err == nil && len(live) > 0 {
		return p.host.NotOwner()
	}
	return err
}

// countValues reads the state topic up to an offset, and counts the values of some keys. Replaced and aborted ones count too.
func (p *Processor) countValues(ctx context.Context, keys []string, end int64) (count int64, _ error) {
	isErased := matcherOf(keys)
	consumer, err := p.host.Source.NewConsumer(ctx, stream.ConsumerConfig{Reset: stream.ResetEarliest, Reuse: true, MaxWait: poll.LongestWait})
	if err != nil {
		return 0, err
	}
	defer poll.Close(consumer)
	if err := consumer.Assign(p.host.Source.Partition()); err != nil {
		return 0, err
	}

	read := internals.CatchUp{Admin: p.host.Admin, Consumer: consumer, IsTailing: true}
	read.Visit = func(records []stream.Record) error {
		for _, r := range records {
			if r.Value != nil && r.Offset < end && isErased(r.Key) {
				count++
			}
		}
		return nil
	}
	err = read.To(ctx, stream.Offsets{p.host.Source.Partition(): {Offset: end}})
	return count, err
}

// matcherOf returns a function that reports whether an erasure of keys covers a record of the state topic.
func matcherOf(keys []string) func(stored []byte) bool {
	isErased := map[string]bool{}
	for _, key := range keys {
		isErased[key] = true
	}
	return func(stored []byte) bool {
		key, ok := form.UserKey(string(stored))
		return ok && isUnder(key, isErased)
	}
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
