package engine_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// secret is the value that the tests of Compact erase.
const secret = "born on the first of May"

// putKeyed produces a record to the topic a. An empty value is a tombstone.
func putKeyed(t testing.TB, eng *stream.Engine, key, value string) {
	r := &stream.Record{Topic: "a", Key: []byte(key)}
	if value != "" {
		r.Value = []byte(value)
	}
	kit.Must(rig.NewProducer(t, eng, stream.ProducerConfig{}).ProduceSync(t.Context(), r))(t)
}

// withSecret runs fn on a compacted topic a, in which a tombstone follows the secret.
func withSecret(t *testing.T, config map[string]string, fn func(t *testing.T, sim *vfs.Sim, eng *stream.Engine)) {
	synctest.Test(t, func(t *testing.T) {
		sim := vfs.NewSim(1)
		eng := openOn(t, sim)
		defer func() { rig.Report(t, eng.Close()) }()
		kit.Check(t, eng.Admin().CreateTopic(t.Context(), "a", stream.TopicConfig{Cleanup: stream.CleanupCompact, Config: config}))
		putKeyed(t, eng, "ann@example.com", secret)
		putKeyed(t, eng, "bob", "stays")
		putKeyed(t, eng, "ann@example.com", "")
		fn(t, sim, eng)
	})
}

// After Compact no file has a deleted value, not even the journal, and no power cut brings it back. Producers go on
// meanwhile, and lose nothing. (A12, J1)
func TestCompactErasesAValue(t *testing.T) {
	withJournal(t, func(r *journalRig) {
		ctx := r.Context()
		kit.Check(r, r.eng.Admin().CreateTopic(ctx, "people", stream.TopicConfig{Cleanup: stream.CleanupCompact}))
		p := r.txnProducer()
		for _, value := range [][]byte{[]byte(secret), nil} {
			tx := kit.Must(p.Begin(ctx))(r)
			tx.Produce(ctx, &stream.Record{Topic: "people", Key: []byte("ann"), Value: value}, nil)
			kit.Check(r, tx.Commit(ctx))
		}
		kit.Eq(r, "files before", len(rig.FilesWith(r, r.sim, "/data", secret)), 2)

		const each = 30
		var producers sync.WaitGroup
		for n := range int32(4) {
			producers.Go(func() {
				for i := range each {
					r.produce(n, fmt.Sprint(i))
				}
			})
		}
		time.Sleep(5 * time.Millisecond)
		info := kit.Must(r.eng.Compact(ctx, "people"))(r)
		afterCompact := r.sim.Cut(vfs.Cut{})
		producers.Wait()
		kit.Eq(r, "bytes were freed", info.Freed > 0, true)
		kit.Eq(r, "files", rig.FilesWith(r, r.sim, "/data", secret), nil)
		kit.Eq(r, "files after a power cut", rig.FilesWith(r, afterCompact, "/data", secret), nil)

		before := r.journalBytes.Load()
		r.transact(p, 2, "later")
		kit.Eq(r, "a new journal is used", r.journalBytes.Load() > before, true)
		restarted := openOn(r.T, r.sim.Cut(vfs.Cut{}))
		kit.Eq(r, "records of a producer", len(rig.ReadAll(r, restarted, rig.TP("a", 3))), 1+each)
		kit.Check(r, restarted.Close())
	})
}

// A tombstone, and so its key, goes at the first call after DeleteRetention, though nothing has been written since. (A12)
func TestCompactRemovesExpiredTombstones(t *testing.T) {
	withSecret(t, nil, func(t *testing.T, sim *vfs.Sim, eng *stream.Engine) {
		for _, files := range []int{1, 1, 0} {
			kit.Must(eng.Compact(t.Context(), "a"))(t)
			kit.Eq(t, "files with the key", len(rig.FilesWith(t, sim, "/data", "ann@example.com")), files)
			time.Sleep(13 * time.Hour)
		}
		kit.Eq(t, "records", rig.Values(rig.ReadAll(t, eng, rig.TP("a", 0))), []string{"stays"})
	})
}

// Compact goes on until all keys are done, however few fit into its memory. (A12)
func TestCompactTakesAsManyPassesAsItNeeds(t *testing.T) {
	rig.InVirtualTime(t, func(t *testing.T, g *rig.TimedDir) {
		g.Close()
		g.Open(func(o *stream.Options) { o.CleanMemory = 1 })
		g.Topic("a", stream.TopicConfig{
			Cleanup: stream.CleanupCompact, SegmentBytes: 1 << 16, Config: map[string]string{"min.cleanable.dirty.ratio": "1"},
		})
		const keys = 3000
		g.Keyed(rig.TP("a", 0), 2*keys, keys)
		kit.Must(g.Eng.Compact(t.Context(), "a"))(t)
		kit.Eq(t, "several passes", len(g.Seen.Compactions()) > 1, true)
		kit.Eq(t, "records", len(rig.ReadAll(t, g.Eng, rig.TP("a", 0))), keys)
	})
}

// Compact removes a cancelled job from a large segment whose other jobs are all open. (A15)
func TestCompactErasesAFinishedJob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, sim := t.Context(), vfs.NewSim(1)
		eng := openOn(t, sim)
		defer func() { rig.Report(t, eng.Close()) }()
		kit.Check(t, eng.Admin().CreateTopic(ctx, "a", stream.TopicConfig{DeleteFinished: true}))
		kit.Must(eng.NewQueue(ctx, stream.QueueConfig{Group: "q", Topics: []string{"a"}}))(t)
		large := strings.Repeat("x", 200<<10)
		putKeyed(t, eng, "bob", large)
		putKeyed(t, eng, "ann", secret)
		putKeyed(t, eng, "bob", large)
		kit.Eq(t, "cancelled", kit.Must(eng.Jobs("q").Cancel(ctx, stream.JobFilter{Key: []byte("ann")}))(t), 1)
		kit.Must(eng.Compact(ctx, "a"))(t)
		kit.Eq(t, "files", rig.FilesWith(t, sim, "/data", secret), nil)
		kit.Eq(t, "open jobs", len(rig.ReadAll(t, eng, rig.TP("a", 0))), 2)
	})
}

// Compact waits for an open transaction, until that ends, or its context, its topic or its engine does. (F1)
func TestCompactWaitsForOpenTransactions(t *testing.T) {
	for end, want := range map[string]error{
		"commit": nil, "cancel": context.Canceled, "delete": stream.ErrUnknownTopic, "close": stream.ErrClosed,
	} {
		withSecret(t, nil, func(t *testing.T, sim *vfs.Sim, eng *stream.Engine) {
			tx := kit.Must(rig.NewProducer(t, eng, stream.ProducerConfig{TransactionalID: "x"}).Begin(t.Context()))(t)
			kit.Must(tx.ProduceSync(t.Context(), &stream.Record{Topic: "a", Key: []byte("k"), Value: []byte("v")}))(t)
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			result := make(chan error, 1)
			go func() {
				_, err := eng.Compact(ctx, "a")
				result <- err
			}()
			synctest.Wait()
			kit.Eq(t, "results beside the transaction", len(result), 0)

			began := time.Now()
			switch end {
			case "commit":
				kit.Check(t, tx.Commit(ctx))
			case "cancel":
				cancel()
			case "delete":
				kit.Check(t, eng.Admin().DeleteTopic(ctx, "a"))
			case "close":
				kit.Check(t, eng.Close())
			}
			err := <-result
			finishedFirst := end == "close" && err == nil // Close aborts the transaction
			if !errors.Is(err, want) && !finishedFirst || errors.Is(err, stream.ErrStorage) || time.Since(began) > time.Second {
				t.Fatalf("%s: %v after %v", end, err, time.Since(began))
			}
			if err == nil {
				kit.Eq(t, "files", rig.FilesWith(t, sim, "/data", secret), nil)
			}
		})
	}
}

// Compact never returns in silence while a deleted value is still there.
func TestCompactSaysWhatItLeaves(t *testing.T) {
	withSecret(t, map[string]string{"min.compaction.lag.ms": "60000"}, func(t *testing.T, _ *vfs.Sim, eng *stream.Engine) {
		kit.Eq(t, "young records", kit.Must(eng.Compact(t.Context(), "a"))(t), stream.CompactInfo{TooYoung: 3})
		time.Sleep(2 * time.Minute)
		kit.Eq(t, "young records later", kit.Must(eng.Compact(t.Context(), "a"))(t).TooYoung, 0)
	})
	withSecret(t, nil, func(t *testing.T, sim *vfs.Sim, eng *stream.Engine) {
		overwriteAt(t, sim, "/data/topics/a-0/00000000000000000000.log", 30)
		for range 2 { // the damage is new only once
			_, err := eng.Compact(t.Context(), "a")
			kit.Eq(t, fmt.Sprint("a damaged segment: ", err), errors.Is(err, stream.ErrCorrupt), true)
		}
	})
	withSecret(t, nil, func(t *testing.T, sim *vfs.Sim, eng *stream.Engine) {
		sim.Inject(func(op vfs.Op) error {
			if op.Kind == vfs.OpWrite && strings.HasSuffix(op.Name, ".cleaned") {
				return vfs.ErrNoSpace
			}
			return nil
		})
		_, err := eng.Compact(t.Context(), "a")
		kit.Eq(t, fmt.Sprint("a full disk: ", err), errors.Is(err, stream.ErrDiskFull), true)
		sim.Inject(nil)
		kit.Must(eng.Compact(t.Context(), "a"))(t)
		kit.Eq(t, "files after another call", rig.FilesWith(t, sim, "/data", secret), nil)
	})
	withSecret(t, nil, func(t *testing.T, sim *vfs.Sim, eng *stream.Engine) {
		rig.Create(t, eng, "plain", 1)
		readOnly := kit.Must(stream.Open("/data", internals.OnFS(sim.Crash(), stream.Options{ReadOnly: true})))(t)
		defer readOnly.Close()
		for want, err := range map[error]error{
			stream.ErrInvalidConfig: errorOf(eng.Compact(t.Context(), "plain")),
			stream.ErrUnknownTopic:  errorOf(eng.Compact(t.Context(), "missing")),
			stream.ErrReadOnly:      errorOf(readOnly.Compact(t.Context(), "a")),
		} {
			kit.Eq(t, fmt.Sprint(err), errors.Is(err, want), true)
		}
	})
}

// A journal that a power cut has brought back after its removal has no value that Compact erases.
func TestCompactRemovesAVoidJournal(t *testing.T) {
	withSecret(t, nil, func(t *testing.T, sim *vfs.Sim, eng *stream.Engine) {
		void := kit.Must(sim.Create("/data/JOURNAL.1", 0))(t)
		kit.Must(void.WriteAt([]byte(secret), 0))(t)
		kit.Check(t, void.Close())
		kit.Must(eng.Compact(t.Context(), "a"))(t)
		kit.Eq(t, "files", rig.FilesWith(t, sim, "/data", secret), nil)
	})
}

// MaxCompactionLag bounds the life of a deleted value, even if the records claim to be from the far future. Their
// age then counts from when the cleaner sees them, and a cleaner that has found the log empty looks again after 5 minutes. (A12)
func TestMaxCompactionLagErasesAValue(t *testing.T) {
	for _, c := range []struct {
		ahead        time.Duration
		isFoundEmpty bool
		within       time.Duration
	}{
		{0, false, 62 * time.Minute},
		{0, true, 62 * time.Minute},
		{1000 * time.Hour, false, 62 * time.Minute},
		{1000 * time.Hour, true, 67 * time.Minute}, // a cleaner that has just found the log empty looks again after 5 minutes
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, sim := t.Context(), vfs.NewSim(1)
			eng := openOn(t, sim)
			defer func() { rig.Report(t, eng.Close()) }()
			kit.Check(t, eng.Admin().CreateTopic(ctx, "a", stream.TopicConfig{
				Cleanup: stream.CleanupCompact, MaxCompactionLag: time.Hour,
				Config: map[string]string{"min.cleanable.dirty.ratio": "1"},
			}))
			synctest.Wait() // the round for the new topic skips its partition, which is not in use yet
			if c.isFoundEmpty {
				rig.EndOf(t, eng, rig.TP("a", 0))
				time.Sleep(time.Minute)
				synctest.Wait()
			}
			p := rig.NewProducer(t, eng, stream.ProducerConfig{})
			for _, value := range [][]byte{[]byte(secret), nil} {
				r := &stream.Record{Topic: "a", Key: []byte("ann"), Value: value, Timestamp: time.Now().Add(c.ahead)}
				kit.Must(p.ProduceSync(ctx, r))(t)
			}
			kit.Advance(c.within)
			kit.Eq(t, fmt.Sprintf("files with %+v", c), rig.FilesWith(t, sim, "/data", secret), nil)
		})
	}
}

func errorOf(_ stream.CompactInfo, err error) error { return err }

// Compact finishes its work if another call removes one of the segments that it is merging. (A15)
func TestCompactOutlastsARemovedSegment(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		disk := &holdingDisk{Sim: vfs.NewSim(1), suffix: ".cleaned", reached: make(chan struct{}), resume: make(chan struct{})}
		eng := openOn(t, disk)
		defer func() { rig.Report(t, eng.Close()) }()
		kit.Check(t, eng.Admin().CreateTopic(ctx, "a", stream.TopicConfig{DeleteFinished: true}))
		kit.Must(eng.NewQueue(ctx, stream.QueueConfig{Group: "q", Topics: []string{"a"}}))(t)
		for range 2 {
			putKeyed(t, eng, "ann", secret)
			putKeyed(t, eng, "bob", strings.Repeat("x", 300<<10))
			kit.Must(eng.Compact(ctx, "a"))(t) // it only starts a new segment
		}
		kit.Must(eng.Jobs("q").Cancel(ctx, stream.JobFilter{Key: []byte("ann")}))(t)

		go func() {
			<-disk.reached
			rig.Report(t, eng.Admin().DeleteRecords(ctx, map[stream.TopicPartition]int64{rig.TP("a", 0): 2}))
			close(disk.resume)
		}()
		kit.Must(eng.Compact(ctx, "a"))(t)
		kit.Eq(t, "files", rig.FilesWith(t, disk, "/data", secret), nil)
	})
}

// holdingDisk holds up the first sync of a new file with this suffix.
type holdingDisk struct {
	*vfs.Sim
	suffix          string
	once            sync.Once
	reached, resume chan struct{}
}

type heldFile struct {
	vfs.File
	disk *holdingDisk
}

func (d *holdingDisk) Create(name string, limit int64) (vfs.File, error) {
	f, err := d.Sim.Create(name, limit)
	if err == nil && strings.HasSuffix(name, d.suffix) {
		f = heldFile{f, d}
	}
	return f, err
}

func (f heldFile) Sync() error {
	f.disk.once.Do(func() { close(f.disk.reached) })
	<-f.disk.resume
	return f.File.Sync()
}
