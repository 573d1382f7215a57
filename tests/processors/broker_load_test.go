//go:build linux

package processors

import (
	"context"
	"fmt"
	"syscall"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// This measures what tombstones add to a start without a cache. The state is that of keys that each live for an hour.
func TestColdLoadWithTombstones(t *testing.T) {
	kit.LongOnly(t, "only measures")
	const live = 50_000
	c := connect(t, startKafka(t, 1))
	for _, minutes := range []int{15, 24 * 60} {
		name := fmt.Sprint("cold", minutes)
		records := writeCompactedState(t, c, name, live, live*minutes/60)
		for range 3 {
			before := cpuTime(t)
			p := newProcessor(t, c, state.Config{Name: name, Dir: t.TempDir()})
			stop := streamtest.Go(t, p.Run)
			kit.Check(t, p.View(t.Context(), func(*state.View) error { return nil }))
			t.Logf("tombstones of %d minutes: %d records, %v of CPU time", minutes, records, cpuTime(t)-before)
			kit.Eq(t, "keys", len(allTexts(t, p)), live)
			stop()
		}
	}
}

// writeCompactedState gives a processor live and deleted keys, and returns the number of records that compaction leaves.
func writeCompactedState(t *testing.T, c stream.Client, name string, live, deleted int) (records int) {
	const perCall = 2500
	key := func(n int) string { return fmt.Sprintf("%016x", uint64(n)*0x9e3779b97f4a7c15) } // in no order, like ids
	p := newProcessor(t, c, state.Config{Name: name})
	defer streamtest.Go(t, p.Run)()
	for first := 0; first < live+deleted; first += perCall {
		kit.Check(t, p.Update(t.Context(), func(_ context.Context, tx *state.Tx) error {
			for n := first; n < first+perCall; n++ {
				texts.Put(tx, key(n), "seen")
				if n >= live {
					texts.Delete(tx, key(n-live))
				}
			}
			return nil
		}))
	}

	topic := "_runnel_state." + name
	kit.Must(c.Admin().EnsureTopic(t.Context(), topic, stream.TopicConfig{MaxCompactionLag: time.Second}))(t)
	kit.Await(t, hangTime, "the compaction", func() bool {
		kit.Pause(t.Context(), 10*time.Second)
		kit.Check(t, put(t, p, key(deleted), fmt.Sprint(time.Now()))) // only a write ends a segment
		records = len(streamtest.ReadAll(t, c, topic))
		return records < live+deleted+100
	})
	return records
}

func cpuTime(t *testing.T) time.Duration {
	var usage syscall.Rusage
	kit.Check(t, syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}
