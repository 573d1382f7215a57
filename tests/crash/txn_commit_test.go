package crash

import (
	"fmt"
	"path"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// Without the journal, a commit syncs the logs, then writes and syncs the decision, then writes the markers. Its
// markers are durable before the next transaction is decided. (D2)
func TestOrderOfACommit(t *testing.T) {
	ctx := t.Context()
	disk := vfs.NewSim(1)
	eng := kit.Must(stream.Open(engineDir, internals.OnFS(disk, stream.Options{MinFree: -1, SyncInterval: time.Hour})))(t)
	defer eng.Close()
	internals.Broker(eng).Injection.SuspendJournal(true)
	for name, n := range map[string]int{"a": 2, "b": 1} {
		kit.Check(t, eng.Admin().CreateTopic(ctx, name, stream.TopicConfig{Partitions: n}))
	}
	p, err := eng.NewProducer(ctx, stream.ProducerConfig{TransactionalID: "id", Partitioner: stream.ManualPartitioner()})
	kit.Check(t, err)
	for _, before := range []string{"", "the markers of the one before and "} {
		tx, err := p.Begin(ctx)
		kit.Check(t, err)
		for _, tp := range txnParts {
			if _, err := tx.ProduceSync(ctx, &stream.Record{
				Topic: tp.Topic, Partition: tp.Partition, Value: []byte("v"),
			}); err != nil {
				t.Fatal(err)
			}
		}
		var mu sync.Mutex
		var steps []string
		disk.OnOp(func(op vfs.Op) {
			mu.Lock()
			defer mu.Unlock()
			if s := stepOf(op); s != "" {
				steps = append(steps, s)
			}
		})
		err = tx.Commit(ctx)
		disk.OnOp(nil)
		kit.Check(t, err)
		mu.Lock()
		got := slices.Clone(steps)
		mu.Unlock()
		slices.Sort(got[:min(3, len(got))]) // these run concurrently
		want := []string{"sync a-0", "sync a-1", "sync b-0", "write meta", "sync meta", "write a-0", "write a-1", "write b-0"}
		if !slices.Equal(got, want) {
			t.Errorf("%sthe records, in a commit:\n%q, want\n%q", before, got, want)
		}
	}
}

// stepOf returns the transaction step that an operation belongs to, or "" if there is none.
func stepOf(op vfs.Op) string {
	if op.Kind != vfs.OpSync && op.Kind != vfs.OpWrite || path.Ext(op.Name) != kindLog {
		return ""
	}
	where := path.Base(path.Dir(op.Name))
	if strings.Contains(op.Name, "/meta/") {
		where = "meta"
	}
	return fmt.Sprint(op.Kind, " ", where)
}
