package torture

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/torture/verdict"
	"github.com/runnelmq/runnel/stream"
)

// noteInterval is the longest time between two looks at a clean run. It is real time, which is what the user waits in.
const noteInterval = 10 * time.Second

// cleanProgress tells the user what the clean runs wait for.
type cleanProgress struct {
	mu   sync.Mutex
	last string // the two runs mostly wait for the same
}

// watch notes the state of a clean run whenever that has changed in an interval, until stop is called.
func (p *cleanProgress) watch(r *run) (stop func()) {
	ctx, cancel := context.WithCancel(r.ctx)
	var watching sync.WaitGroup
	watching.Go(func() {
		for r.config.Note != nil && chans.Sleep(ctx, min(noteInterval, r.config.Patience)) {
			text := r.describeWait()
			p.mu.Lock()
			if text != p.last {
				p.last = text
				r.config.Note(fmt.Sprintf("after %v without a fault, %s", time.Since(r.began).Round(time.Second), text))
			}
			p.mu.Unlock()
		}
	})
	return func() {
		cancel()
		watching.Wait()
	}
}

// describeWait says why a clean run has not ended.
func (r *run) describeWait() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	ends := r.engine.inputEnds
	total, unread := sum(ends), shortfall(r.delivered, ends)
	limit := fmt.Sprintf("the run ends after %v of rest (%s)", r.config.Patience, r.config.Spell(verdict.SettingPatience))
	var output string
	if len(r.config.Outputs) > 0 {
		output = fmt.Sprintf("; records in its output: %d", len(r.status.output.Records))
	}
	switch {
	case !r.hasConnected:
		return "the service has not connected to the broker; " + limit
	case r.status.hasCommitted && r.status.hasOpenTxn:
		return "the service has committed its input, and has a transaction open"
	case r.status.hasCommitted:
		return fmt.Sprintf("the service has committed its input, and is still at work or has not rested for %v%s", r.config.Quiet, output)
	case unread > 0:
		return fmt.Sprintf("the service has fetched %d of %d input records; %s", total-unread, total, limit)
	case r.group == "":
		return fmt.Sprintf("the service has fetched its input, but no group commits it. So %s%s", limit, output)
	}
	return fmt.Sprintf("the group %q has committed %d of %d input records; without more, %s%s",
		r.group, total-shortfall(r.status.committed, ends), total, limit, output)
}

// skipped returns the partitions whose input the service has passed over, since it has begun to read at their end. They are sorted.
func (o *observations) skipped(inputEnds map[stream.TopicPartition]int64) []stream.TopicPartition {
	return slices.DeleteFunc(slices.SortedFunc(maps.Keys(o.lowestWanted), stream.TopicPartition.Compare), func(tp stream.TopicPartition) bool {
		return inputEnds[tp] == 0 || o.lowestWanted[tp] < inputEnds[tp]
	})
}

// hopelessEnding returns why a clean run cannot end well however long it lasts, or NotEnded. mu is held.
func (s *supervisor) hopelessEnding() verdict.Ending {
	if !s.status.hasCommitted {
		s.uncommittedAt = s.clock.now()
	}
	switch {
	case s.lastActive >= s.uncommittedAt+s.config.Patience:
		return verdict.EndRestless
	case s.rest() >= idleTime && len(s.groups) == 0 && len(s.skipped(s.engine.inputEnds)) > 0:
		return verdict.EndIdle
	}
	return verdict.NotEnded
}
