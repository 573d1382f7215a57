package crash

import (
	"context"
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// While new keys come as fast as old ones expire, the state topic stays within a few times the live state. No history of the model is
// long enough to show that.
func TestStateTopicStaysSmall(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		seen := state.Table[bool]{Name: "seen", Keep: time.Hour}
		p := kit.Must(state.New(eng, state.Config{Name: procName, Logger: slog.New(slog.DiscardHandler)}))(t)
		streamtest.Go(t, p.Run)
		for minute := 0; minute < 12*60; minute += 5 {
			kit.Check(t, p.Update(t.Context(), func(_ context.Context, tx *state.Tx) error {
				for i := range 10 {
					seen.Put(tx, fmt.Sprint(minute, "/", i), true)
				}
				return nil
			}))
			time.Sleep(5 * time.Minute)
		}

		live, stored := eng.Metrics().Processors[procName].Keys, int64(len(streamtest.ReadAll(t, eng, procState)))
		if stored > 5*live {
			t.Fatalf("growth: the state topic has %d records for %d live ones", stored, live)
		}
		t.Logf("%d records for %d live ones", stored, live)
	})
}
