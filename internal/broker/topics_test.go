package broker

import (
	"strings"
	"sync/atomic"
	"testing"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// Settings that change while a partition's log is being opened hold for that log.
func TestSettingsChangeWhileALogOpens(t *testing.T) {
	sim := vfs.NewSim(1)
	b := open(t, sim)
	tp := kafka.TopicPartition{Topic: "a"}
	kit.Check(t, b.Catalog.CreateTopic("a", 1, nil))
	put(t, b, tp, 1)
	kit.Check(t, b.Close())
	b = open(t, sim)
	defer func() { kit.Check(t, b.Close()) }()
	p := kit.Must(b.Catalog.Partition(tp))(t)
	var changed atomic.Bool
	sim.Inject(func(op vfs.Op) error {
		if op.Kind == vfs.OpRead && strings.Contains(op.Name, "/a-0/") && !changed.Swap(true) {
			return b.Catalog.AlterTopic("a", map[string]string{"segment.bytes": "1024"}, nil)
		}
		return nil
	})
	f := kit.Must(p.Log())(t)
	sim.Inject(nil)
	if !changed.Load() {
		t.Fatal("opening the log has read nothing: this test needs a change meanwhile")
	}
	put(t, b, tp, 50)
	if n := f.l.Segments(); n < 3 {
		t.Fatalf("segment.bytes was set to 1024 while the log opened, and 50 records of 70 bytes are in %d segments", n)
	}
}
