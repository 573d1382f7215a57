package crash

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// oldJournal names a directory that has lost power. Its last records and its committed offset are only in the journal.
const oldJournal = "journal"

// makeOldJournalDir creates that directory at dir, and returns what its engine had acknowledged.
func makeOldJournalDir(t *testing.T, dir string) map[string]oldPart {
	ctx, disk := hangContext(t), vfs.NewSim(1)
	eng := kit.Must(stream.Open(engineDir, internals.OnFS(disk, stream.Options{MinFree: -1, SyncInterval: time.Hour})))(t)
	defer func() { kit.Check(t, eng.Close()) }()
	fills := []func(*testing.T, *stream.Engine){fillForViews, fillOld, fillOldMember, fillOldQueue, fillOldJobs}
	for _, fill := range fills {
		fill(t, eng)
	}
	first := part(viewKept, 0)
	kit.Check(t, eng.Admin().SetOffsets(ctx, viewGroup, stream.Offsets{first: {Offset: 1, LeaderEpoch: -1}}))

	// A commit of records that are only written takes them into the journal.
	const mark = "only in the journal"
	p := kit.Must(eng.NewProducer(ctx, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()}))(t)
	c := kit.Must(eng.NewConsumer(ctx, stream.ConsumerConfig{Group: viewGroup, ManualCommit: true}))(t)
	offsets := stream.Offsets{first: {Offset: viewCommit, LeaderEpoch: -1, Metadata: mark}}
	for _, tp := range []stream.TopicPartition{part(viewKept, 1), part(viewMoved, 0)} {
		r := viewRecord(tp, viewRecords)
		r.Value, r.Acks = []byte(mark), stream.AcksWritten
		kit.Must(p.ProduceSync(ctx, r))(t)
		offsets[tp] = stream.OffsetMetadata{Offset: viewRecords + 1, LeaderEpoch: -1}
	}
	kit.Check(t, errors.Join(c.Assign(viewTPs()...), c.CommitOffsets(ctx, offsets)))

	for name, data := range exportDir(t, disk.Cut(vfs.Cut{}), dir) {
		if !isJournal(name) && strings.Contains(string(data), mark) {
			t.Fatalf("%s has what only the journal should have", name)
		}
	}
	return kit.Must(oldParts(ctx, eng))(t)
}

// exportDir copies the engine's directory from a simulated disk to dir, and returns its files.
func exportDir(t *testing.T, disk *vfs.Sim, dir string) map[string][]byte {
	tree, content, err := readTree(disk, engineDir)
	kit.Check(t, err)
	for _, f := range tree {
		name := filepath.Join(dir, strings.TrimPrefix(f.Name, engineDir))
		if f.Dir {
			kit.Check(t, os.Mkdir(name, 0o755))
		} else {
			kit.Check(t, os.WriteFile(name, content[f.Name], 0o644))
		}
	}
	return content
}
