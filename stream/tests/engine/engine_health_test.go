package engine_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// A failed sync takes only its partition offline, and is reported. When the disk recovers, the partition reopens
// automatically with all records acknowledged as synced. The unsynced tail may be lost, which the leader epoch shows.
// Producers and consumers continue (F4).
func TestFailedPartitionComesBack(t *testing.T) {
	rig.InBubble(t, nil, func(t *testing.T, sim *vfs.Sim, eng *stream.Engine, seen *rig.States) {
		rig.Create(t, eng, "a", 2)
		manual := stream.ProducerConfig{Partitioner: stream.ManualPartitioner()}
		p := rig.NewProducer(t, eng, manual)
		manual.Name = "n"
		named := rig.NewProducer(t, eng, manual)
		c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Group: "g", Reset: stream.ResetEarliest, MaxWait: -1})
		kit.Check(t, c.Assign(rig.TP("a", 0), rig.TP("a", 1)))
		ctx := t.Context()
		for i := range 3 {
			kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "a", Value: []byte("kept")}))(t)
			kit.Must(named.ProduceSync(ctx, &stream.Record{Topic: "a", Value: []byte("kept"), Sequence: int64(i + 1)}))(t)
		}
		kit.Must(named.ProduceSync(ctx, &stream.Record{
			Topic: "a", Value: []byte("written"), Sequence: 4, Acks: stream.AcksWritten,
		}))(t)
		kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "a", Value: []byte("written"), Acks: stream.AcksWritten}))(t)
		kit.Eq(t, "read", len(kit.Must(c.Poll(ctx, 100))(t)), 8)
		kit.Eq(t, "health", rig.Health(t, eng, rig.TP("a", 0)).State, stream.PartitionOK)

		rig.Failing(eng, sim, "topics/a-0", vfs.OpSync, vfs.OpCreate, vfs.OpTruncate)
		_, err := p.ProduceSync(ctx, &stream.Record{Topic: "a", Value: []byte("lost")})
		kit.Is(t, err, stream.ErrPartitionFailed)
		kit.Is(t, err, stream.ErrOutcomeUnknown)
		time.Sleep(time.Minute) // every attempt to open it fails
		_, err = p.ProduceSync(ctx, &stream.Record{Topic: "a", Value: []byte("refused")})
		kit.Is(t, err, stream.ErrPartitionFailed)
		if errors.Is(err, stream.ErrOutcomeUnknown) {
			t.Fatal(err)
		}
		h := rig.Health(t, eng, rig.TP("a", 0))
		kit.Eq(t, "health", h.State, stream.PartitionFailed)
		kit.Is(t, h.Err, stream.ErrPartitionFailed)
		kit.Eq(t, "health of the other", rig.Health(t, eng, rig.TP("a", 1)).State, stream.PartitionOK)
		kit.Eq(t, "events", seen.Take(), "a-0 failed")
		kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "a", Partition: 1}))(t)

		// The record whose sync failed was published, but is no longer visible.
		_, err = c.Poll(ctx, 100)
		var perr *stream.PartitionError
		if !errors.As(err, &perr) || perr.TopicPartition != rig.TP("a", 0) {
			t.Fatal(err)
		}
		kit.Is(t, err, stream.ErrPartitionFailed)
		kit.Eq(t, "the other partition", len(kit.Must(c.Poll(ctx, 100))(t)), 1)
		kit.Is(t, c.Commit(ctx), stream.ErrPartitionFailed) // it would cover what is not durable

		sim.Inject(nil)
		time.Sleep(10 * time.Second)
		kit.Eq(t, "events", seen.Take(), "a-0 ok")
		kit.Eq(t, "health", rig.Health(t, eng, rig.TP("a", 0)), stream.PartitionHealth{TopicPartition: rig.TP("a", 0)})
		end := rig.EndOf(t, eng, rig.TP("a", 0))
		kit.Eq(t, "end", end, 6) // the simulation drops the data lost in the failed sync
		kit.Eq(t, "last sequence", rig.LastSequence(t, named, rig.TP("a", 0)) >= 3, true)
		rec := kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "a", Value: []byte("new")}))(t)
		kit.Eq(t, "offset", rec.Offset, end)
		if rec.LeaderEpoch == 0 {
			t.Fatal("the leader epoch has not risen")
		}
		rec = kit.Must(named.ProduceSync(ctx, &stream.Record{Topic: "a", Value: []byte("new"), Sequence: 5}))(t)
		kit.Eq(t, "duplicate", rec.Duplicate, false)
		got := kit.Must(c.Poll(ctx, 100))(t)
		if len(got) != 2 || string(got[0].Value) != "new" || got[0].Offset != end {
			t.Fatalf("%v", got)
		}
		kit.Eq(t, "events", seen.Take(), "a-0 clamped 8 to 6")
		kit.Check(t, c.Commit(ctx))
		all := rig.ReadAll(t, eng, rig.TP("a", 0))
		kit.Eq(t, "records", int64(len(all)), end+2)
		for _, r := range all[:6] {
			kit.Eq(t, "value", string(r.Value), "kept")
		}
	})
}

// The metadata store recovers from a failure without a restart and loses no acknowledged write. Meanwhile appends and
// reads continue, and calls that need the store return errors (F4).
func TestMetadataStoreComesBack(t *testing.T) {
	rig.InBubble(t, nil, func(t *testing.T, sim *vfs.Sim, eng *stream.Engine, seen *rig.States) {
		rig.Create(t, eng, "a", 1)
		p := rig.NewProducer(t, eng, stream.ProducerConfig{})
		c := rig.NewConsumer(t, eng, stream.ConsumerConfig{
			Group: "g", Topics: []string{"a"}, Reset: stream.ResetEarliest, MaxWait: -1,
		})
		ctx := t.Context()
		kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "a"}))(t)
		kit.Eq(t, "read", len(kit.Must(c.Poll(ctx, 10))(t)), 1)
		kit.Check(t, c.Commit(ctx))

		rig.Failing(eng, sim, "/meta/", vfs.OpSync, vfs.OpCreate)
		kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "a"}))(t)
		kit.Eq(t, "read", len(kit.Must(c.Poll(ctx, 10))(t)), 1)
		err := c.Commit(ctx)
		kit.Is(t, err, stream.ErrMetaFailed)
		kit.Is(t, err, stream.ErrOutcomeUnknown)
		for range 10 {
			time.Sleep(10 * time.Second)
			kit.Is(t, c.Commit(ctx), stream.ErrMetaFailed)
			kit.Is(t, eng.Admin().CreateTopic(ctx, "b", stream.TopicConfig{}), stream.ErrMetaFailed)
			kit.Is(t, eng.Admin().DeleteTopic(ctx, "c"), stream.ErrUnknownTopic)
			kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "a"}))(t)
			kit.Eq(t, "read", len(kit.Must(c.Poll(ctx, 10))(t)), 1)
		}
		kit.Eq(t, "events", seen.Take(), "meta failed")
		sim.Inject(nil)
		time.Sleep(10 * time.Second)
		kit.Eq(t, "events", seen.Take(), "meta recovered")
		kit.Eq(t, "committed", kit.Must(c.Committed(ctx, rig.TP("a", 0)))(t)[rig.TP("a", 0)].Offset >= 1, true)
		kit.Check(t, c.Commit(ctx))
		kit.Eq(t, "committed", kit.Must(c.Committed(ctx, rig.TP("a", 0)))(t)[rig.TP("a", 0)].Offset, 12)
		kit.Check(t, eng.Admin().CreateTopic(ctx, "b", stream.TopicConfig{}))
	})
}

// If a store failure leaves the outcome of creating or deleting a topic unknown, the recovered store decides it (F4,
// A10).
func TestTopicsAfterTheMetadataStoreFailed(t *testing.T) {
	for _, kind := range []vfs.OpKind{vfs.OpSync, vfs.OpWrite} {
		rig.InBubble(t, nil, func(t *testing.T, sim *vfs.Sim, eng *stream.Engine, seen *rig.States) {
			ctx := t.Context()
			rig.Create(t, eng, "a", 1)
			p := rig.NewProducer(t, eng, stream.ProducerConfig{})
			kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "a"}))(t)
			rig.Failing(eng, sim, "/meta/", kind)
			kit.Is(t, eng.Admin().DeleteTopic(ctx, "a"), stream.ErrOutcomeUnknown)
			_, err := p.ProduceSync(ctx, &stream.Record{Topic: "a"})
			kit.Is(t, err, stream.ErrUnknownTopic)
			sim.Inject(nil)
			time.Sleep(time.Second)
			rig.Failing(eng, sim, "/meta/", kind)
			kit.Is(t, eng.Admin().CreateTopic(ctx, "b", stream.TopicConfig{}), stream.ErrOutcomeUnknown)
			sim.Inject(nil)
			time.Sleep(time.Second)
			kit.Eq(t, "events", seen.Take(), "meta failed, meta recovered, meta failed, meta recovered")
			// Deleted for good, also on the disk.
			dirs := kit.Must(sim.List("/data/topics"))(t)
			kit.Eq(t, "directories", len(dirs), 0)
			before := kit.Must(eng.Admin().Topics(ctx))(t)
			kit.Check(t, eng.Close())
			eng = kit.Must(stream.Open("/data", internals.OnFS(sim, stream.Options{MinFree: -1})))(t)
			kit.Eq(t, "topics", fmt.Sprint(kit.Must(eng.Admin().Topics(ctx))(t)), fmt.Sprint(before))
			kit.Check(t, eng.Close())
		})
	}
}

// A full disk is reported and stops only appends. Once space is free, the next append succeeds (F2).
func TestFullDiskPasses(t *testing.T) {
	const free = 8 << 20
	rig.InBubble(t, func(o *stream.Options) {
		hidden.Of(o).FS.(*vfs.Sim).SetFree(free)
		o.MinFree = 1 << 20
	}, func(t *testing.T, sim *vfs.Sim, eng *stream.Engine, seen *rig.States) {
		ctx := t.Context()
		rig.Create(t, eng, "a", 1)
		p := rig.NewProducer(t, eng, stream.ProducerConfig{})
		c := rig.NewConsumer(t, eng, stream.ConsumerConfig{
			Group: "g", Topics: []string{"a"}, Reset: stream.ResetEarliest, MaxWait: -1,
		})
		n := 0
		var err error
		for err == nil {
			if _, err = p.ProduceSync(ctx, &stream.Record{Topic: "a", Value: make([]byte, 100<<10)}); err == nil {
				n++
			}
		}
		kit.Is(t, err, stream.ErrDiskFull)
		kit.Eq(t, "retriable", stream.IsRetriable(err), true)
		kit.Eq(t, "health", rig.Health(t, eng, rig.TP("a", 0)).State, stream.PartitionDiskFull)
		kit.Eq(t, "events", seen.Take(), "a-0 disk full")
		kit.Eq(t, "read", len(kit.Must(c.Poll(ctx, 1000))(t)), n)
		kit.Check(t, c.Commit(ctx))
		kit.Check(t, eng.Admin().CreateTopic(ctx, "b", stream.TopicConfig{}))
		kit.Check(t, eng.Admin().DeleteTopic(ctx, "b"))
		_, err = p.ProduceSync(ctx, &stream.Record{Topic: "a", Value: make([]byte, 1<<20-1000)})
		kit.Is(t, err, stream.ErrDiskFull)
		kit.Eq(t, "events", seen.Take(), "")
		sim.SetFree(2 * free)
		kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "a", Value: make([]byte, 1<<20-1000)}))(t)
		kit.Eq(t, "events", seen.Take(), "a-0 ok")
		kit.Eq(t, "end", rig.EndOf(t, eng, rig.TP("a", 0)), int64(n+1))
	})
}

// With no free-space margin the disk fills completely. The metadata store runs on its reserve. If that runs out, the
// store recovers when space is freed (F2).
func TestMetadataStoreOnAFullDisk(t *testing.T) {
	const free = 4 << 20
	rig.InBubble(t, func(o *stream.Options) {
		hidden.Of(o).FS.(*vfs.Sim).SetFree(free)
	}, func(t *testing.T, sim *vfs.Sim, eng *stream.Engine, seen *rig.States) {
		ctx := t.Context()
		rig.Create(t, eng, "a", 1)
		p := rig.NewProducer(t, eng, stream.ProducerConfig{})
		c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Group: "g", Reset: stream.ResetEarliest, MaxWait: -1})
		kit.Check(t, c.Assign(rig.TP("a", 0)))
		var err error
		for size := 64 << 10; size > 0; size /= 2 {
			for err = nil; err == nil; {
				_, err = p.ProduceSync(ctx, &stream.Record{Topic: "a", Value: make([]byte, size)})
			}
			kit.Is(t, err, stream.ErrDiskFull)
		}
		end := rig.EndOf(t, eng, rig.TP("a", 0))
		meta := strings.Repeat("m", 4000)
		commits, acked := 0, int64(0)
		for i := int64(1); i <= 400; i++ {
			err := c.CommitOffsets(ctx, stream.Offsets{rig.TP("a", 0): {Offset: i % (end + 1), Metadata: meta}})
			if err == nil {
				commits++
				acked = i % (end + 1)
				continue
			}
			kit.Is(t, err, stream.ErrMetaFailed)
			break
		}
		if commits < 40 { // a sixteenth of the disk is 256 KiB
			t.Fatalf("%d commits on a full disk", commits)
		}
		t.Logf("%d commits on the full disk", commits)
		sim.SetFree(2 * free)
		time.Sleep(11 * time.Second)
		o := kit.Must(c.Committed(ctx, rig.TP("a", 0)))(t)[rig.TP("a", 0)]
		if o.Offset != acked && o.Offset != (acked+1)%(end+1) {
			t.Fatalf("committed %d, acknowledged %d", o.Offset, acked)
		}
		kit.Check(t, c.CommitOffsets(ctx, stream.Offsets{rig.TP("a", 0): {Offset: 1}}))
		if _, err := sim.Stat("/data/BALLAST"); err != nil {
			t.Fatalf("nothing is held back again: %v", err)
		}
	})
}

// A consumer that has read records which a failed partition then lost commits only up to the surviving ones, by any
// call, even before its next poll. The group gets the records that replace them (E3).
func TestCommitAfterAPartitionFailed(t *testing.T) {
	for _, verb := range []string{"Commit", "CommitRecords", "Close"} {
		rig.InBubble(t, nil, func(t *testing.T, sim *vfs.Sim, eng *stream.Engine, seen *rig.States) {
			ctx := t.Context()
			rig.Create(t, eng, "a", 1)
			p := rig.NewProducer(t, eng, stream.ProducerConfig{})
			config := stream.ConsumerConfig{Group: "g", Topics: []string{"a"}, Reset: stream.ResetEarliest, MaxWait: -1}
			c := rig.NewConsumer(t, eng, config)
			for range 2 {
				kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "a", Value: []byte("kept")}))(t)
			}
			for range 2 {
				kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "a", Value: []byte("written"), Acks: stream.AcksWritten}))(t)
			}
			read := kit.Must(c.Poll(ctx, 100))(t)
			kit.Eq(t, "read", len(read), 4)
			rig.LoseUnsynced(t, sim, eng)
			kit.Eq(t, "end", rig.EndOf(t, eng, rig.TP("a", 0)), 2)
			for range 4 {
				kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "a", Value: []byte("new")}))(t)
			}
			switch verb {
			case "Commit":
				kit.Check(t, c.Commit(ctx))
			case "CommitRecords":
				kit.Is(t, c.CommitRecords(ctx, read...), stream.ErrOffsetOutOfRange)
			}
			kit.Check(t, c.Close(ctx))
			c = rig.NewConsumer(t, eng, config)
			got := kit.Must(c.Poll(ctx, 100))(t)
			if len(got) < 4 || string(got[len(got)-4].Value) != "new" {
				t.Fatalf("%s: the group gets %d records", verb, len(got))
			}
		})
	}
}

// Offsets without a leader epoch are committed unchanged, even after a partition failure. A lost record is not
// committed, however many failures follow (E3).
func TestCommitOfOffsetsAfterAPartitionFailed(t *testing.T) {
	rig.InBubble(t, nil, func(t *testing.T, sim *vfs.Sim, eng *stream.Engine, seen *rig.States) {
		ctx := t.Context()
		rig.Create(t, eng, "a", 1)
		p := rig.NewProducer(t, eng, stream.ProducerConfig{})
		c := rig.NewConsumer(t, eng, stream.ConsumerConfig{
			Group: "g", Topics: []string{"a"}, Reset: stream.ResetEarliest, MaxWait: -1, ManualCommit: true,
		})
		kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "a"}))(t)
		for range 3 {
			kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "a", Acks: stream.AcksWritten}))(t)
		}
		read := kit.Must(c.Poll(ctx, 10))(t)
		for range 2 {
			rig.LoseUnsynced(t, sim, eng)
			for range 5 {
				kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "a"}))(t)
			}
			kit.Is(t, c.CommitRecords(ctx, read...), stream.ErrOffsetOutOfRange)
		}
		kit.Check(t, c.CommitRecords(ctx, read[0]))
		kit.Check(t, c.CommitOffsets(ctx, stream.Offsets{rig.TP("a", 0): {Offset: 9}}))
		kit.Check(t, c.CommitRecords(ctx, stream.Record{Topic: "a", Offset: 9}))
		kit.Eq(t, "committed", kit.Must(c.Committed(ctx, rig.TP("a", 0)))(t)[rig.TP("a", 0)].Offset, 10)
	})
}

// Reading continues at a position that the caller sets after the partition has recovered.
func TestSeekAfterAPartitionFailed(t *testing.T) {
	rig.InBubble(t, nil, func(t *testing.T, sim *vfs.Sim, eng *stream.Engine, seen *rig.States) {
		ctx := t.Context()
		rig.Create(t, eng, "a", 1)
		p := rig.NewProducer(t, eng, stream.ProducerConfig{})
		c := rig.NewConsumer(t, eng, stream.ConsumerConfig{MaxWait: -1})
		kit.Check(t, c.Assign(rig.TP("a", 0)))
		kit.Check(t, c.SeekToStart())
		kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "a"}))(t)
		kit.Eq(t, "read", len(kit.Must(c.Poll(ctx, 10))(t)), 1)
		rig.LoseUnsynced(t, sim, eng)
		for range 5 {
			kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "a"}))(t)
		}
		kit.Check(t, c.Seek(rig.TP("a", 0), 4))
		kit.Eq(t, "offset", kit.Must(c.Poll(ctx, 10))(t)[0].Offset, 4)
	})
}

// While the metadata store is down, a partition that has to be opened first does not block reads of the others, and
// polls do not spin (F4).
func TestPollWhileTheMetadataStoreIsDown(t *testing.T) {
	rig.InBubble(t, nil, func(t *testing.T, sim *vfs.Sim, eng *stream.Engine, seen *rig.States) {
		ctx := t.Context()
		rig.Create(t, eng, "a", 2)
		p := rig.NewProducer(t, eng, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()})
		c := rig.NewConsumer(t, eng, stream.ConsumerConfig{MaxWait: time.Second, Reset: stream.ResetNone}) // opens no log
		kit.Check(t, c.Assign(rig.TP("a", 0), rig.TP("a", 1)))
		kit.Check(t, c.Seek(rig.TP("a", 0), 0))
		kit.Check(t, c.Seek(rig.TP("a", 1), 0))
		kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "a", Partition: 1}))(t)
		rig.Failing(eng, sim, "/meta/", vfs.OpSync, vfs.OpWrite, vfs.OpCreate)
		kit.Is(t, eng.Admin().CreateTopic(ctx, "b", stream.TopicConfig{}), stream.ErrMetaFailed)
		synctest.Wait()
		for range 4 {
			kit.Eq(t, "read", len(kit.Must(c.Poll(ctx, 10))(t)), 1)
			begin := time.Now()
			_, err := c.Poll(ctx, 10)
			kit.Is(t, err, stream.ErrMetaFailed)
			kit.Eq(t, "waited", time.Since(begin), time.Second)
			kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "a", Partition: 1}))(t)
		}
	})
}

// Records acknowledged as synced before a power cut survive a failed sync after the restart, even if they share a
// sector with later ones (A2, F4).
func TestSyncFailsAfterALossOfPower(t *testing.T) {
	for _, appended := range []int{0, 1, 3} { // written but not synced before the power cut
		for cut := range kit.Size[uint64](10, 30) {
			synctest.Test(t, func(t *testing.T) {
				sim := vfs.NewSim(1)
				open := func() *stream.Engine {
					return kit.Must(stream.Open("/data", internals.OnFS(sim, stream.Options{MinFree: -1, SyncInterval: rig.Forever})))(t)
				}
				eng := open()
				defer func() {
					sim.Inject(nil)
					_ = eng.Close()
				}()
				rig.Create(t, eng, "a", 1)
				p := rig.NewProducer(t, eng, stream.ProducerConfig{})
				synced := 0
				for i := range 7 {
					kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a", Value: fmt.Append(nil, i)}))(t)
					synced++
				}
				for i := range appended {
					kit.Must(p.ProduceSync(t.Context(), &stream.Record{
						Topic: "a", Value: fmt.Append(nil, synced+i), Acks: stream.AcksWritten,
					}))(t)
				}
				image := sim.Cut(vfs.Cut{Seed: cut, Keep: -1})
				kit.Check(t, eng.Close())
				sim = image
				eng = open()
				there := len(rig.ReadAll(t, eng, rig.TP("a", 0)))
				if there < synced {
					t.Fatalf("cut %d: %d records after the loss of power", cut, there)
				}
				p = rig.NewProducer(t, eng, stream.ProducerConfig{})
				rig.Failing(eng, sim, "topics/a-0", vfs.OpSync)
				_, err := p.ProduceSync(t.Context(), &stream.Record{Topic: "a", Value: []byte("lost")})
				kit.Is(t, err, stream.ErrPartitionFailed)
				sim.Inject(nil)
				time.Sleep(15 * time.Second)
				got := rig.Values(rig.ReadAll(t, eng, rig.TP("a", 0)))
				if rig.EndOf(t, eng, rig.TP("a", 0)) < int64(there) || len(got) < there {
					t.Fatalf("appended %d, cut %d: of %d records that were there after the loss of power, %d synced, %d are "+
						"left after a sync has failed; the end is %d", appended, cut, there, synced, len(got),
						rig.EndOf(t, eng, rig.TP("a", 0)))
				}
			})
		}
	}
}

// Programs store and export partition states, so their numbers and names stay.
func TestPartitionStatesAreStable(t *testing.T) {
	states := []stream.PartitionState{
		stream.PartitionOK, stream.PartitionDiskFull, stream.PartitionDamaged, stream.PartitionFailed,
		stream.PartitionDeleting,
	}
	kit.Eq(t, "states", fmt.Sprintf("%d %[1]q", states), `[0 1 2 3 4] ["ok" "disk full" "damaged" "failed" "deleting"]`)
}
