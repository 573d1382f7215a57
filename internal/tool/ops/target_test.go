package ops

import (
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// A command's engine removes no expired records, so that a retention can be raised before the program starts.
func TestOpenAppliesNoRetention(t *testing.T) {
	dir := t.TempDir()
	synctest.Test(t, func(t *testing.T) {
		ctx, tp := t.Context(), stream.TopicPartition{Topic: "t"}
		target := kit.Must(Open(ctx, dir, Create, Options{}))(t)
		defer target.Close()
		admin := target.Engine().Admin()
		kit.Check(t, admin.CreateTopic(ctx, "t", stream.TopicConfig{}))
		produceTo(t, target.Engine(), Record{Timestamp: 1})
		kit.Check(t, admin.AlterTopic(ctx, "t", map[string]string{"retention.ms": "1000"}))
		synctest.Wait()
		p := kit.Must(internals.Broker(target.Engine()).Catalog.Partition(tp))(t)
		kit.Eq(t, "log start", *kit.Must(describePartition(p.Topic(), 0))(t).Start, 0)
	})
}

// If damage keeps the engine from opening, the error names the commands that still work.
func TestOpenPointsToRepair(t *testing.T) {
	dir := t.TempDir()
	kit.Check(t, kit.Must(stream.Open(dir, nil))(t).Close())
	kit.Check(t, os.RemoveAll(filepath.Join(dir, "meta")))
	_, err := Open(t.Context(), dir, ReadLogs, Options{})
	kit.Says(t, err, stream.ErrCorrupt, "runnel repair")
}
