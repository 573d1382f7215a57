package state_test

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
)

// releasedStateTopic is the state topic as release 6 creates it.
var releasedStateTopic = stream.TopicConfig{
	Cleanup: stream.CleanupCompact, SegmentBytes: 16 << 20, DeleteRetention: 15 * time.Minute, Config: map[string]string{"segment.ms": "900000"},
}

// A trickle of changes never makes up half of a large topic. Its segments are merged nevertheless, and deleted values go.
func TestQuietStateTopicIsCompacted(t *testing.T) {
	kit.Slow(t)
	texts := state.Table[string]{Name: "texts"}
	for _, isReleased := range []bool{false, true} {
		t.Run(fmt.Sprint("released=", isReleased), func(t *testing.T) {
			onEngine(t, func(r *rig) {
				dir := r.TempDir()
				r.eng = kit.Must(stream.Open(dir, nil))(r)
				r.client = r.eng
				r.Cleanup(func() { kit.Check(r, r.eng.Close()) })
				if isReleased {
					r.ensure(stateTopic, releasedStateTopic)
				}
				p := r.start(func(*state.Processor) {})
				for i := range 20 {
					p.mustUpdate(func(tx *state.Tx) { texts.Put(tx, fmt.Sprint(i), strings.Repeat("secret", 20_000)) })
				}
				time.Sleep(time.Hour)
				p.mustUpdate(func(tx *state.Tx) { texts.Delete(tx, "0") })
				time.Sleep(7 * time.Hour)
				values := 0
				for _, record := range r.read(stateTopic) {
					if strings.Contains(string(record.Value), "secret") {
						values++
					}
				}
				if values != 19 {
					r.Errorf("the topic has %d values of 19 keys", values)
				}

				most := 0
				for i := range kit.Size(1, 30) * 72 {
					p.mustUpdate(func(tx *state.Tx) { sums.Put(tx, fmt.Sprint(i%288), int64(i)) })
					time.Sleep(20 * time.Minute)
					segments := kit.Must(filepath.Glob(filepath.Join(dir, "topics", stateTopic+"*", "*.log")))(r)
					most = max(most, len(segments))
				}
				r.Logf("at most %d segments", most)
				kit.Eq(r, "the segments stay few", 0 < most && most <= 30, true)
			})
		})
	}
}

// The processor runs with the lags that an operator has set, even if its own would contradict them.
func TestOperatorsCompactionLagStays(t *testing.T) {
	everywhere(t, func(r *rig) {
		const most, least, week = "max.compaction.lag.ms", "min.compaction.lag.ms", "604800000"
		r.ensure(stateTopic, releasedStateTopic)
		lagAfterStart := func(set map[string]string, unset ...string) string {
			kit.Check(r, r.client.Admin().AlterTopic(r.Context(), stateTopic, set, unset...))
			p := r.start(func(*state.Processor) {})
			p.mustUpdate(func(tx *state.Tx) { sums.Put(tx, "a", 1) })
			p.stop()
			return kit.Must(r.client.Admin().Topics(r.Context(), stateTopic))(r)[0].Config[most]
		}
		kit.Eq(r, "with a lag of its own", lagAfterStart(map[string]string{most: week}), week)
		kit.Eq(r, "with a longer least lag", lagAfterStart(map[string]string{least: week}, most), "")
		kit.Eq(r, "with neither", lagAfterStart(nil, least), "21600000")
		kit.Eq(r, "warnings", r.log.Count("set "+most), 1)
	})
}
