package stream_test

import (
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// The lag of a position or committed offset before the log start counts the records that are left. It is not an error.
func TestLagBeforeTheLogStart(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		a := tp("a", 0)
		create(t, eng, "a", 1)
		fill(t, eng, a, 0, 6)
		time.Sleep(time.Minute)
		fill(t, eng, a, 6, 10)
		time.Sleep(time.Second)
		m := newMember(t, eng, stream.ConsumerConfig{ManualCommit: true})
		testkit.Eq(t, "polled", poll(t, m, 2), numbers(0, 2))
		testkit.Check(t, m.Commit(t.Context()))
		for _, tc := range []struct {
			start int64
			want  stream.Lag
		}{
			{6, stream.Lag{Records: 4, Time: time.Second}},
			{10, stream.Lag{}},
		} {
			testkit.Check(t, eng.Admin().DeleteRecords(t.Context(), map[stream.TopicPartition]int64{a: tc.start}))
			got, err := m.Lag(t.Context())
			if err != nil {
				t.Fatalf("Lag at position 2 of a log that starts at %d: %v", tc.start, err)
			}
			want := map[stream.TopicPartition]stream.Lag{a: tc.want}
			testkit.Eq(t, "lag of the consumer", got, want)
			testkit.Eq(t, "lag of the group", groupOf(t, eng).Lag, want)
		}
	})
}
