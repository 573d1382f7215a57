package crash

import (
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// oldCleaning names a directory with the time of a segment's last append, and with a tombstone that a group has missed. The first
// archive has the number firstWithCleaning.
const (
	oldCleaning       = "cleaning"
	firstWithCleaning = 26
)

func makeOldCleaningDir(t *testing.T, dir string) {
	synctest.Test(t, func(t *testing.T) {
		eng := openAt(t, dir, stream.Options{MinFree: -1})
		defer func() { kit.Check(t, eng.Close()) }()
		createTopic(t, eng, "visits", stream.TopicConfig{Retention: time.Hour})
		createTopic(t, eng, "accounts", stream.TopicConfig{Cleanup: stream.CleanupCompact, DeleteRetention: time.Second})
		kit.Must(rig.NewProducer(t, eng, stream.ProducerConfig{}).ProduceAll(t.Context(), []stream.Record{
			{Topic: "visits", Value: []byte("old"), Timestamp: time.Now().AddDate(0, -1, 0)},
			{Topic: "accounts", Key: []byte("bob"), Value: []byte("20")},
			{Topic: "accounts", Key: []byte("bob")},
		}, nil))(t)
		kit.Check(t, eng.Admin().SetOffsets(t.Context(), "down", stream.Offsets{part("accounts", 0): {Offset: 1}}))
		for range 2 {
			kit.Must(eng.Compact(t.Context(), "accounts"))(t)
			time.Sleep(time.Second)
		}
	})
}

func openOldCleaning(t *testing.T, dir string) {
	synctest.Test(t, func(t *testing.T) {
		logged := new(kit.Log)
		eng := openAt(t, dir, stream.Options{MinFree: -1, Logger: slog.New(slog.NewTextHandler(logged, nil))})
		defer func() { kit.Check(t, eng.Close()) }()
		kit.Advance(59 * time.Minute)
		kit.Eq(t, "F15: visits before the retention", rig.Values(rig.ReadAll(t, eng, part("visits", 0))), []string{"old"})
		kit.Advance(2 * time.Minute)
		kit.Eq(t, "F15: visits after it", len(rig.ReadAll(t, eng, part("visits", 0))), 0)

		rig.Poll(t, rig.NewConsumer(t, eng, stream.ConsumerConfig{Group: "down", Topics: []string{"accounts"}, MaxWait: time.Minute}), 9)
		kit.Eq(t, "F15: warnings", logged.Count("missed a tombstone"), 1)
	})
}
