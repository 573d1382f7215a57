package engine_test

import (
	"errors"
	"fmt"
	"path"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// journalRig is an engine without background syncs, whose topic "a" has 16 partitions with a record each. Syncs of
// segments and of the journal take a millisecond of virtual time, so callers overlap as they do on a disk.
type journalRig struct {
	*testing.T
	sim      *vfs.Sim
	eng      *stream.Engine
	producer stream.Producer

	syncs, journalBytes atomic.Int64
}

const journalPartitions = 16

type delayedSyncs struct{ *vfs.Sim }

func (d delayedSyncs) Create(name string, limit int64) (vfs.File, error) {
	f, err := d.Sim.Create(name, limit)
	if err == nil && (path.Ext(name) == ".log" || strings.Contains(name, "JOURNAL")) {
		f = delayedSync{f}
	}
	return f, err
}

type delayedSync struct{ vfs.File }

func (f delayedSync) Sync() error {
	time.Sleep(time.Millisecond)
	return f.File.Sync()
}

func withJournal(t *testing.T, fn func(r *journalRig)) {
	synctest.Test(t, func(t *testing.T) {
		r := &journalRig{T: t, sim: vfs.NewSim(1)}
		r.eng = openOn(t, delayedSyncs{r.sim})
		defer func() { rig.Report(t, r.eng.Close()) }()
		rig.Create(t, r.eng, "a", journalPartitions)
		r.producer = rig.NewProducer(t, r.eng, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()})
		for n := range int32(journalPartitions) {
			r.produce(n, "first")
		}
		r.sim.OnOp(func(op vfs.Op) {
			if op.Kind == vfs.OpSync && (path.Ext(op.Name) == ".log" || strings.Contains(op.Name, "JOURNAL")) {
				r.syncs.Add(1)
			}
			if op.Kind == vfs.OpWrite && strings.Contains(op.Name, "JOURNAL") {
				r.journalBytes.Add(int64(op.Len))
			}
		})
		fn(r)
	})
}

func openOn(t *testing.T, disk vfs.FS) *stream.Engine {
	return kit.Must(stream.Open("/data", internals.OnFS(disk, stream.Options{MinFree: -1, SyncInterval: rig.Forever})))(t)
}

func (r *journalRig) produce(partition int32, value string) {
	_, err := r.producer.ProduceSync(r.Context(), &stream.Record{Topic: "a", Partition: partition, Value: []byte(value)})
	rig.Report(r, err)
}

// transact commits a record in each of the first partitions, and an offset.
func (r *journalRig) transact(p stream.Producer, partitions int32, value string) {
	tx := kit.Must(p.Begin(r.Context()))(r)
	for n := range partitions {
		tx.Produce(r.Context(), &stream.Record{Topic: "a", Partition: n, Value: []byte(value)}, nil)
	}
	group := rig.NewConsumer(r, r.eng, stream.ConsumerConfig{Group: "g"}).Group()
	kit.Check(r, tx.SendOffsets(r.Context(), group, stream.Offsets{rig.TP("a", 15): {Offset: 1}}))
	kit.Check(r, tx.Commit(r.Context()))
}

func (r *journalRig) txnProducer() stream.Producer {
	return rig.NewProducer(r, r.eng, stream.ProducerConfig{TransactionalID: "x", Partitioner: stream.ManualPartitioner()})
}

// syncsOf returns how many syncs of logs, store and journal fn causes.
func (r *journalRig) syncsOf(fn func()) int64 {
	before := r.syncs.Load()
	fn()
	return r.syncs.Load() - before
}

// Concurrent callers share their syncs, although no two write to one partition. (J11)
func TestCallersOfManyPartitionsShareSyncs(t *testing.T) {
	withJournal(t, func(r *journalRig) {
		const each = 20
		syncs := r.syncsOf(func() {
			var callers sync.WaitGroup
			for n := range int32(journalPartitions) {
				callers.Go(func() {
					for range each {
						r.produce(n, "next")
					}
				})
			}
			callers.Wait()
		})
		if syncs > 2*each+2 { // at worst they take turns in two groups
			r.Errorf("%d syncs for %d records in each of %d partitions", syncs, each, journalPartitions)
		}
		after := openOn(r.T, r.sim.Cut(vfs.Cut{}))
		defer after.Close()
		for n := range int32(journalPartitions) {
			kit.Eq(r, "records after a power cut", rig.EndOf(r, after, rig.TP("a", n)), 1+each)
		}
	})
}

// Many callers of one partition use the journal if their records are small. Either way the records are durable. (J1, J10)
func TestManyCallersOfOnePartition(t *testing.T) {
	const each = 5
	for _, c := range []struct {
		callers, size int
		journalled    bool
	}{{64, 100, true}, {8, 100, false}, {32, 1500, false}} {
		withJournal(t, func(r *journalRig) {
			var callers sync.WaitGroup
			for range c.callers {
				callers.Go(func() {
					for range each {
						r.produce(0, strings.Repeat("x", c.size))
					}
				})
			}
			callers.Wait()
			kit.Eq(r, fmt.Sprintf("the journal's use by %+v", c), r.journalBytes.Load() > 0, c.journalled)
			after := openOn(r.T, r.sim.Cut(vfs.Cut{}))
			defer after.Close()
			kit.Eq(r, "records after a power cut", rig.EndOf(r, after, rig.TP("a", 0)), int64(1+c.callers*each))
		})
	}
}

// A transaction takes one sync, with its offsets and the markers of the one before. (J11)
func TestTransactionTakesOneSync(t *testing.T) {
	withJournal(t, func(r *journalRig) {
		p := r.txnProducer()
		for _, partitions := range []int32{10, 10, 1, 1} {
			kit.Eq(r, fmt.Sprint("syncs over ", partitions), r.syncsOf(func() { r.transact(p, partitions, "v") }), 1)
		}
	})
}

// A commit of records that are only written takes one sync, and so does the delivery of such a job. (J2, J11)
func TestCommitSharesTheSyncOfItsRecords(t *testing.T) {
	withJournal(t, func(r *journalRig) {
		rig.Create(r, r.eng, "jobs", 1)
		rig.Fill(r, r.eng, rig.TP("a", 0), 0, 3)
		c := rig.NewConsumer(r, r.eng, stream.ConsumerConfig{Group: "g"})
		commit := func() { kit.Check(r, c.CommitOffsets(r.Context(), stream.Offsets{rig.TP("a", 0): {Offset: 4}})) }
		kit.Eq(r, "syncs of a commit", r.syncsOf(commit), 1)

		q := kit.Must(r.eng.NewQueue(r.Context(), stream.QueueConfig{Group: "q", Topics: []string{"jobs"}}))(r)
		rig.Fill(r, r.eng, rig.TP("jobs", 0), 0, 1)
		time.Sleep(time.Second)
		receive := func() { kit.Must(q.Receive(r.Context(), 1))(r) }
		kit.Eq(r, "syncs of a delivery", r.syncsOf(receive), 1)

		after := openOn(r.T, r.sim.Cut(vfs.Cut{}))
		defer after.Close()
		kit.Eq(r, "ends", []int64{rig.EndOf(r, after, rig.TP("a", 0)), rig.EndOf(r, after, rig.TP("jobs", 0))}, []int64{4, 1})
		kit.Eq(r, "committed", rig.Committed(r, rig.NewConsumer(r, after, stream.ConsumerConfig{Group: "g"}), rig.TP("a", 0)), 4)
	})
}

// The background sync leaves journalled partitions alone for some seconds, but makes their written records durable on
// time. Then it syncs them, and an idle engine writes nothing more. (J3)
func TestBackgroundSyncPostponesJournalledPartitions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := &journalRig{T: t, sim: vfs.NewSim(1)}
		r.eng = kit.Must(stream.Open("/data", internals.OnFS(r.sim, stream.Options{MinFree: -1})))(t)
		defer r.eng.Close()
		rig.Create(t, r.eng, "a", journalPartitions)
		rig.Fill(t, r.eng, rig.TP("a", 15), 0, 1)
		r.transact(r.txnProducer(), 10, "journalled")
		rig.Fill(t, r.eng, rig.TP("a", 0), 0, 1)
		r.sim.OnOp(func(op vfs.Op) {
			if op.Kind == vfs.OpSync && strings.Contains(op.Name, "/topics/") {
				r.syncs.Add(1)
			}
		})

		kit.Eq(t, "syncs of segments in 5 s", r.syncsOf(func() { time.Sleep(5 * time.Second) }), 0)
		after := openOn(t, r.sim.Cut(vfs.Cut{}))
		defer after.Close()
		kit.Eq(t, "after a power cut", rig.Values(rig.ReadAll(t, after, rig.TP("a", 0))), []string{"journalled", "0"})
		kit.Eq(t, "syncs of segments in 10 s more", r.syncsOf(func() { time.Sleep(10 * time.Second) }), 11)
		before := r.sim.Ops()
		time.Sleep(time.Minute)
		kit.Eq(t, "operations afterwards", r.sim.Ops()-before, 0)
	})
}

// Neither one caller nor bulk writes a byte twice. (J10)
func TestJournalIsLeftAloneWhereItDoesNotPay(t *testing.T) {
	withJournal(t, func(r *journalRig) {
		for n := range int32(journalPartitions) {
			r.produce(n, "next")
		}
		var callers sync.WaitGroup
		for n := range int32(4) {
			callers.Go(func() { r.produce(n, strings.Repeat("x", 100<<10)) })
		}
		callers.Wait()
		kit.Eq(r, "bytes in the journal", r.journalBytes.Load(), 0)
	})
}

// Bulk that is spread over many partitions comes in small batches. Only its start goes through the journal. (J10)
func TestSpreadBulkStaysOutOfTheJournal(t *testing.T) {
	withJournal(t, func(r *journalRig) {
		const steps, size = 200, 1000
		for range steps {
			for n := range int32(journalPartitions) {
				r.producer.Produce(r.Context(), &stream.Record{Topic: "a", Partition: n, Value: make([]byte, size)}, nil)
			}
			time.Sleep(100 * time.Microsecond)
		}
		kit.Check(r, r.producer.Flush(r.Context()))
		if total := int64(steps * journalPartitions * size); r.journalBytes.Load() > total/4 {
			r.Errorf("%d bytes were written to the journal for %d of records", r.journalBytes.Load(), total)
		}
	})
}

// A segment whose sync fails gets the journalled records back. Meanwhile they can be copied, but not borrowed: the
// kernel may drop their pages. (J6)
func TestFailedSegmentSyncKeepsJournalledRecords(t *testing.T) {
	withJournal(t, func(r *journalRig) {
		r.transact(r.txnProducer(), 2, "journalled")
		rig.Failing(r.eng, r.sim, "topics/a-0", vfs.OpSync)
		_, err := r.producer.ProduceSync(r.Context(), &stream.Record{Topic: "a", Value: make([]byte, 100<<10)})
		kit.Eq(r, "the large record fails", errors.Is(err, stream.ErrPartitionFailed), true)
		time.Sleep(time.Second) // the first attempts to reopen it fail too
		for borrow, want := range map[bool][]string{false: {"first", "journalled"}, true: {"first"}} {
			c := rig.NewConsumer(r, r.eng, stream.ConsumerConfig{Reset: stream.ResetEarliest, Borrow: borrow})
			kit.Check(r, c.Assign(rig.TP("a", 0)))
			kit.Eq(r, fmt.Sprint("records with Borrow ", borrow), rig.Poll(r, c, 10), want)
			kit.Check(r, c.Close(r.Context()))
		}
		r.sim.Inject(nil)
		time.Sleep(time.Minute)
		r.produce(0, "later")

		after := openOn(r.T, r.sim.Cut(vfs.Cut{}))
		defer after.Close()
		for _, eng := range []*stream.Engine{r.eng, after} {
			kit.Eq(r, "records", rig.Values(rig.ReadAll(r, eng, rig.TP("a", 0))), []string{"first", "journalled", "later"})
		}
	})
}

// The journal outlasts an Open at which a partition's directory is away, as a volume that is not mounted is. (J1, J3)
func TestJournalWaitsForAMissingDirectory(t *testing.T) {
	withJournal(t, func(r *journalRig) {
		r.transact(r.txnProducer(), 2, "journalled")
		disk := r.sim.Cut(vfs.Cut{})
		kit.Check(r, disk.Rename("/data/topics/a-0", "/away"))
		eng := openOn(r.T, disk)
		kit.Eq(r, "the other partition", rig.Values(rig.ReadAll(r, eng, rig.TP("a", 1))), []string{"first", "journalled"})
		_, err := eng.Admin().EndOffsets(r.Context(), rig.TP("a", 0))
		kit.Eq(r, "the loss is reported", errors.Is(err, stream.ErrCorrupt), true)
		kit.Check(r, eng.Close())

		kit.Check(r, disk.Rename("/away", "/data/topics/a-0"))
		eng = openOn(r.T, disk)
		defer eng.Close()
		kit.Eq(r, "records", rig.Values(rig.ReadAll(r, eng, rig.TP("a", 0))), []string{"first", "journalled"})
	})
}

// withKilledJournal gives fn the disk after a kill at which only the journal has made a record of a-0 durable.
func withKilledJournal(t *testing.T, fn func(t *testing.T, disk *vfs.Sim)) {
	withJournal(t, func(r *journalRig) {
		r.transact(r.txnProducer(), 2, "journalled")
		fn(r.T, r.sim.Crash())
	})
}

func hasJournal(t *testing.T, disk vfs.FS) bool {
	return strings.HasPrefix(string(rig.BytesOf(t, disk, "/data/RUNNEL")), "runnel 2")
}

func requireJournalledRecord(t *testing.T, disk vfs.FS) {
	t.Helper()
	eng := openOn(t, disk)
	defer eng.Close()
	kit.Eq(t, "records", rig.Values(rig.ReadAll(t, eng, rig.TP("a", 0))), []string{"first", "journalled"})
}

// After a kill the segments have all bytes, so Open neither writes them nor waits for their syncs. The journal stays
// until those have ended. (J1, J3)
func TestOpenAfterAKillLeavesTheSyncsToTheBackground(t *testing.T) {
	withKilledJournal(t, func(t *testing.T, disk *vfs.Sim) {
		slow := &rig.SlowDisk{Sim: disk}
		release := make(chan struct{})
		slow.OnSync(func(name string) {
			if strings.Contains(name, "topics/a-0/") {
				<-release
			}
		})
		eng := openOn(t, slow)
		defer eng.Close()
		defer close(release)
		synctest.Wait()
		kit.Eq(t, "records", rig.Values(rig.ReadAll(t, eng, rig.TP("a", 0))), []string{"first", "journalled"})
		requireJournalledRecord(t, disk.Cut(vfs.Cut{}))

		slow.OnSync(nil)
		release <- struct{}{}
		synctest.Wait()
		kit.Eq(t, "the journal stays after the syncs", hasJournal(t, disk), false)
		requireJournalledRecord(t, disk.Cut(vfs.Cut{}))
	})
}

// Whichever operation fails while Open and the background syncs deal with the journal of a killed engine, no journalled
// record or commit is lost, and the journal goes in the end. (J1, J6)
func TestJournalOfAKillSurvivesEachFailure(t *testing.T) {
	kit.Slow(t)
	withKilledJournal(t, func(t *testing.T, killed *vfs.Sim) {
		for fail, failed := 1, true; failed; fail++ {
			disk := killed.Crash()
			disk.Inject(func(op vfs.Op) error {
				if op.N == fail && op.Kind != vfs.OpRead && op.Kind != vfs.OpWindow {
					return syscall.EIO
				}
				return nil
			})
			eng, err := stream.Open("/data", internals.OnFS(disk, stream.Options{MinFree: -1}))
			time.Sleep(time.Minute)
			failed = disk.Ops() >= fail
			disk.Inject(nil)
			if err != nil {
				eng = openOn(t, disk)
			}
			requireJournalledRecord(t, disk.Cut(vfs.Cut{}))
			for n := range int32(2) {
				kit.Eq(t, "records", rig.Values(rig.ReadAll(t, eng, rig.TP("a", n))), []string{"first", "journalled"})
			}
			kit.Eq(t, "the commit", rig.Committed(t, rig.NewConsumer(t, eng, stream.ConsumerConfig{Group: "g"}), rig.TP("a", 15)), 1)
			kit.Check(t, eng.Close())
			kit.Eq(t, fmt.Sprint("the journal stays after a failure of operation ", fail), hasJournal(t, disk), false)
		}
	})
}

// A log that cannot be opened does not keep the journal of a killed engine from the other partitions. (J5)
func TestUnusableLogFreesTheJournal(t *testing.T) {
	withKilledJournal(t, func(t *testing.T, disk *vfs.Sim) {
		disk.Inject(vfs.Failing(vfs.OpWindow, "topics/a-0/", syscall.EIO))
		eng := openOn(t, disk)
		defer eng.Close()
		synctest.Wait()
		_, err := eng.Admin().EndOffsets(t.Context(), rig.TP("a", 0))
		kit.Eq(t, "the log is unusable", err != nil, true)
		kit.Eq(t, "the journal stays", hasJournal(t, disk), false)
		requireJournalledRecord(t, disk.Cut(vfs.Cut{}))
	})
}

// If the journal cannot be written back into a segment, only that partition waits, and keeps the journal until it works or
// its topic is deleted. For the store's log, Open gives up the ballast on a full disk, and otherwise fails. (J1, J3, F2)
func TestFailedWriteBackAtOpen(t *testing.T) {
	withJournal(t, func(r *journalRig) {
		r.transact(r.txnProducer(), 2, "journalled")
		for _, deleted := range []bool{false, true} {
			disk := r.sim.Cut(vfs.Cut{})
			failWrites(disk, "topics/a-0/", syscall.EIO)
			eng := openOn(r.T, disk)
			time.Sleep(time.Minute)
			_, err := eng.Admin().EndOffsets(r.Context(), rig.TP("a", 0))
			kit.Eq(r, "the partition waits", err != nil, true)
			kit.Eq(r, "the journal stays", hasJournal(r.T, disk), true)
			if deleted {
				kit.Check(r, eng.Admin().DeleteTopic(r.Context(), "a"))
			} else {
				disk.Inject(nil)
				time.Sleep(time.Minute)
				kit.Eq(r, "records", rig.Values(rig.ReadAll(r, eng, rig.TP("a", 0))), []string{"first", "journalled"})
			}
			kit.Check(r, eng.Close())
			kit.Eq(r, "the journal stays in the end", hasJournal(r.T, disk), false)
		}

		disk := r.sim.Cut(vfs.Cut{})
		kit.Check(r, datadir.CreateSynced(disk, "/data/BALLAST", nil))
		for _, cause := range []error{syscall.EIO, vfs.ErrNoSpace} {
			disk.Inject(func(op vfs.Op) error {
				if op.Kind != vfs.OpWrite || path.Ext(op.Name) != ".log" || !strings.Contains(op.Name, "meta/") {
					return nil
				}
				disk.Inject(nil)
				return cause
			})
			eng, err := stream.Open("/data", internals.OnFS(disk, stream.Options{MinFree: -1}))
			kit.Eq(r, fmt.Sprint("Open fails after ", cause), err != nil, cause == syscall.EIO)
			if err == nil {
				kit.Eq(r, "the commit", rig.Committed(r, rig.NewConsumer(r, eng, stream.ConsumerConfig{Group: "g"}), rig.TP("a", 15)), 1)
				kit.Check(r, eng.Close())
			}
		}
	})
}

func failWrites(disk *vfs.Sim, part string, cause error) {
	disk.Inject(vfs.Failing(vfs.OpWrite, part, cause))
}

// A read-only engine reports damage in the journal too. (J7, J8)
func TestReadOnlyEngineReportsJournalDamage(t *testing.T) {
	withKilledJournal(t, func(t *testing.T, disk *vfs.Sim) {
		kit.Check(t, disk.Remove("/data/JOURNAL.1"))
		var reports atomic.Int32
		events := stream.Events{Corrupt: func(*stream.CorruptError) { reports.Add(1) }}
		eng := kit.Must(stream.Open("/data", internals.OnFS(disk, stream.Options{ReadOnly: true, Events: events})))(t)
		kit.Check(t, eng.Close())
		kit.Eq(t, "reports", reports.Load(), 1)
	})
}

// A kill at any operation of Close leaves a journal that the next engine removes, though it may have no log to recover.
// So does an engine that is closed before its first background sync. (J9)
func TestJournalOfAKilledCloseGoes(t *testing.T) {
	withJournal(t, func(r *journalRig) {
		r.transact(r.txnProducer(), 2, "journalled")
		var images []*vfs.Sim
		r.sim.OnOp(func(op vfs.Op) {
			if strings.Contains(op.Name, "RUNNEL") || len(images) == 0 {
				images = append(images, r.sim.Crash())
			}
		})
		kit.Check(r, r.eng.Close())
		for _, disk := range images {
			eng := openOn(r.T, disk)
			kit.Check(r, eng.Close())
			kit.Eq(r, "the journal stays", hasJournal(r.T, disk), false)
		}
	})
}

// A segment whose first sync after a kill keeps failing keeps the journal, and gets its records back from that. (J3, J6)
func TestJournalOfAKillOutlastsAFailingSync(t *testing.T) {
	withKilledJournal(t, func(t *testing.T, disk *vfs.Sim) {
		disk.Inject(vfs.Failing(vfs.OpSync, "topics/a-0/", syscall.EIO))
		eng := openOn(t, disk)
		defer eng.Close()
		time.Sleep(time.Minute)
		requireJournalledRecord(t, disk.Cut(vfs.Cut{}))
		disk.Inject(nil)
		time.Sleep(time.Minute)
		kit.Eq(t, "records", rig.Values(rig.ReadAll(t, eng, rig.TP("a", 0))), []string{"first", "journalled"})
	})
}

// The journal of a killed engine goes once the segments are synced, even if their indexes cannot be written. (J5)
func TestJournalOfAKillGoesWithoutIndexes(t *testing.T) {
	withKilledJournal(t, func(t *testing.T, disk *vfs.Sim) {
		disk.Inject(vfs.Failing(vfs.OpCreate, "topics/a-0/", vfs.ErrNoSpace))
		eng := openOn(t, disk)
		defer eng.Close()
		synctest.Wait()
		kit.Eq(t, "the journal stays", hasJournal(t, disk), false)
		disk.Inject(nil)
	})
}

// stickyCache is a disk that cannot drop cached pages, as when another process maps them.
type stickyCache struct{ *vfs.Sim }

type stickyFile struct{ vfs.File }

func (stickyFile) DropCache(int64) error { return nil }

func sticky(f vfs.File, err error) (vfs.File, error) {
	if err != nil {
		return nil, err
	}
	return stickyFile{f}, nil
}

func (d stickyCache) OpenRead(name string) (vfs.File, error) { return sticky(d.Sim.OpenRead(name)) }
func (d stickyCache) Open(name string, limit int64) (vfs.File, error) {
	return sticky(d.Sim.Open(name, limit))
}

// After a failed sync and a kill, a segment gets the journal's bytes even if the page cache shows them. (J6)
func TestJournalIsWrittenBackAfterAFailedSync(t *testing.T) {
	withJournal(t, func(r *journalRig) {
		t := r.T
		value := strings.Repeat("x", 4<<10) // recovery writes the marker again, and so the last sector
		r.transact(r.txnProducer(), 2, value)
		disk := r.sim.Crash()
		segment := kit.Must(disk.Open("/data/topics/a-0/00000000000000000000.log", 0))(t)
		disk.Inject(func(vfs.Op) error { return syscall.EIO })
		kit.Eq(t, "the sync fails", segment.Sync() != nil, true)
		disk.Inject(nil)
		kit.Check(t, segment.Close())

		kit.Check(t, openOn(t, stickyCache{disk}).Close())
		restarted := openOn(t, disk.Cut(vfs.Cut{}))
		defer restarted.Close()
		kit.Eq(t, "records", len(rig.ReadAll(t, restarted, rig.TP("a", 0))), 2)
	})
}
