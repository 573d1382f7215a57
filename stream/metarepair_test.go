package stream_test

import (
	"bytes"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// metaFixture is an engine with topics a and b. Each has 20 records, and metaGroups groups have committed offset 5.
type metaFixture struct {
	*testing.T
	sim    *vfs.Sim
	eng    *stream.Engine
	a, b   stream.TopicPartition // the keys of a come first in the store
	prefix map[stream.TopicPartition]string
	events atomic.Int32
}

const metaGroups = 30

func metaGroup(n int) string { return fmt.Sprintf("g%02d", n) }

func withMetaFixture(t *testing.T, fn func(f *metaFixture)) {
	synctest.Test(t, func(t *testing.T) {
		f := &metaFixture{T: t, sim: vfs.NewSim(1), a: tp("x", 0), b: tp("y", 0)}
		f.prefix = map[stream.TopicPartition]string{}
		f.open()
		defer f.close()
		for _, p := range []stream.TopicPartition{f.a, f.b} {
			createWithSmallSegments(t, f.eng, p.Topic, 1)
			for i := range 20 {
				fill(t, f.eng, p, i, i+1)
			}
			f.commitAll(p, 5)
			id := kit.Must(f.eng.Broker().Topic(p.Topic))(t).ID()
			f.prefix[p] = "\x02" + string(id[:]) + "\x00\x00\x00\x00"
		}
		if f.prefix[f.a] > f.prefix[f.b] {
			f.a, f.b = f.b, f.a
		}
		fn(f)
	})
}

// commitAll commits offsets with enough metadata to fill several blocks.
func (f *metaFixture) commitAll(p stream.TopicPartition, offset int64) {
	for g := range metaGroups {
		o := stream.Offsets{p: {Offset: offset, Metadata: strings.Repeat("m", 700)}}
		kit.Check(f, f.eng.Admin().SetOffsets(f.Context(), metaGroup(g), o))
	}
}

func (f *metaFixture) open(change ...func(*stream.Options)) {
	f.Helper()
	f.close()
	f.events.Store(0)
	o := stream.Options{FS: f.sim, MinFree: -1, Events: stream.Events{
		Corrupt:    func(*stream.CorruptError) { f.events.Add(1) },
		MetaFailed: func(err error) { f.Errorf("the store has stopped: %v", err) },
		TailCut:    func(p stream.TopicPartition, _, _ int64, _ string) { f.Errorf("%s was cut", p) },
	}}
	for _, c := range change {
		c(&o)
	}
	f.eng = kit.Must(stream.Open("/data", &o))(f)
}

func (f *metaFixture) close() {
	if eng := f.eng; eng != nil {
		f.eng = nil
		kit.Check(f, eng.Close())
	}
}

func (f *metaFixture) files(dir, suffix string) (names []string) {
	for _, i := range kit.Must(f.sim.List(dir))(f) {
		if strings.HasSuffix(i.Name, suffix) {
			names = append(names, path.Join(dir, i.Name))
		}
	}
	return names
}

func (f *metaFixture) flip(name string, pos int64, mask byte) {
	file, b := kit.Must(f.sim.Open(name, 0))(f), []byte{0}
	kit.Must(file.ReadAt(b, pos))(f)
	kit.Must(file.WriteAt([]byte{b[0] ^ mask}, pos))(f)
	kit.Check(f, errors.Join(file.Sync(), file.Close()))
}

// damage flips bits in the block that holds the newest version of a key.
func (f *metaFixture) damage(key string, mask byte) {
	f.Helper()
	o := &pebble.Options{}
	o.EnsureDefaults()
	for _, name := range slices.Backward(f.files("/data/meta", ".sst")) {
		file := kit.Must(sstable.NewSimpleReadable(kit.Must(f.sim.Pebble().Open(name))(f)))(f)
		r := kit.Must(sstable.NewReader(f.Context(), file, o.MakeReaderOptions()))(f)
		it := kit.Must(r.NewIter(sstable.NoTransforms, nil, nil, sstable.AssertNoBlobHandles))(f)
		kv := it.SeekGE([]byte(key), 0)
		found := kv != nil && bytes.Equal(kv.K.UserKey, []byte(key))
		blockEnd := kit.Must(r.EstimateDiskUsage([]byte{0}, []byte(key), sstable.NoReadEnv))(f)
		kit.Check(f, errors.Join(it.Close(), r.Close()))
		if found {
			f.flip(name, int64(blockEnd)-20, mask)
			return
		}
	}
	f.Fatalf("key %q is in no table", key)
}

// withStore changes the closed store through pebble, without compactions, and leaves the change in a new table.
func (f *metaFixture) withStore(fn func(db *pebble.DB)) {
	f.close()
	db := kit.Must(pebble.Open("/data/meta", &pebble.Options{
		FS: f.sim.Pebble(), DisableAutomaticCompactions: true, Logger: quietPebble{f},
	}))(f)
	fn(db)
	kit.Check(f, errors.Join(db.Flush(), db.Close()))
}

type quietPebble struct{ testing.TB }

func (quietPebble) Infof(string, ...any) {}

// lose closes the engine and destroys a newer version of the keys from first to last. Their older values stay.
func (f *metaFixture) lose(first, last string) {
	f.withStore(func(db *pebble.DB) {
		kit.Check(f, errors.Join(db.Set([]byte(first), nil, nil), db.Set([]byte(last), nil, nil)))
	})
	f.damage(first, 0xff)
}

// offset returns a committed offset, -1 if there is none.
func (f *metaFixture) offset(group string, p stream.TopicPartition) (int64, error) {
	c := kit.Must(f.eng.NewConsumer(f.Context(), stream.ConsumerConfig{Group: group}))(f)
	defer c.Close(f.Context())
	all, err := c.Committed(f.Context(), p)
	if o, ok := all[p]; ok {
		return o.Offset, err
	}
	return -1, err
}

func (f *metaFixture) verify() (found []*stream.CorruptError) {
	f.Helper()
	kit.Check(f, f.eng.Verify(f.Context(), func(e *stream.CorruptError) { found = append(found, e) }))
	return found
}

func (f *metaFixture) skip() stream.MetadataLoss {
	f.Helper()
	loss := kit.Must(f.eng.SkipCorruptMetadata(f.Context()))(f)
	kit.Eq(f, "damage after giving up", f.verify(), nil)
	return loss
}

func (f *metaFixture) wantCorrupt(_ any, err error) {
	f.Helper()
	if !errors.Is(err, stream.ErrCorrupt) || stream.IsRetriable(err) {
		f.Fatalf("error %v, want ErrCorrupt that is not retriable", err)
	}
}

// A flipped bit anywhere loses nothing, and is reported until the damage is accepted.
func TestFlippedBitInMetadata(t *testing.T) {
	for _, amongOffsets := range []bool{true, false} {
		withMetaFixture(t, func(f *metaFixture) {
			f.close()
			if amongOffsets {
				f.damage(f.prefix[f.a]+"og15", 4)
			} else {
				f.damage("\x01x", 4)
			}
			for range 2 {
				f.open()
				kit.Eq(f, "offset", kit.Must(f.offset("g15", f.a))(f), 5)
				f.commitAll(f.b, 6)
				kit.Eq(f, "events", f.events.Load(), 1)
				kit.Eq(f, "damaged places", len(f.verify()), 1)
			}
			loss := f.skip()
			kit.Eq(f, "loss", loss, stream.MetadataLoss{Damage: loss.Damage[:1]})
		})
	}
}

// A lost block of offsets fails only the calls that need those offsets, even after restarts, until the loss is
// accepted.
func TestLostOffsets(t *testing.T) {
	withMetaFixture(t, func(f *metaFixture) {
		ctx := f.Context()
		f.close()
		f.damage(f.prefix[f.a]+"og15", 0xff)
		f.open(func(o *stream.Options) { o.ReadOnly = true })
		kit.Eq(f, "damaged directory", path.Dir(f.verify()[0].File), "/data/meta")
		_, err := f.eng.SkipCorruptMetadata(ctx)
		kit.Is(f, err, stream.ErrReadOnly)
		for range 3 {
			f.open()
			kit.Eq(f, "groups", len(kit.Must(f.eng.Admin().Groups(ctx))(f)), metaGroups)
			f.wantCorrupt(f.offset("g15", f.a))
			f.wantCorrupt(f.eng.Admin().ResetOffsets(ctx, "g15", stream.ToShift(1), f.a))
			f.wantCorrupt(f.eng.Admin().ResetOffsets(ctx, "g15", stream.ToEnd()))
			f.commitAll(f.b, 6)
			kit.Eq(f, "records", values(readAll(f, f.eng, f.a)), numbers(0, 20))
			kit.Eq(f, "events", f.events.Load(), 1)
			kit.Eq(f, "damaged places", len(f.verify()), 1)
		}
		c := newConsumer(f, f.eng, stream.ConsumerConfig{Group: "g15", Reset: stream.ResetEarliest, ManualCommit: true})
		kit.Check(f, c.Assign(f.a))
		f.wantCorrupt(c.Poll(ctx, 1))
		loss := f.skip()
		kit.Eq(f, "loss", loss, stream.MetadataLoss{Damage: loss.Damage[:1], Offsets: []stream.TopicPartition{f.a}})
		kit.Eq(f, "poll", poll(f, c, 1), numbers(0, 1))
		f.open()
		for g, want := range map[string]int64{"g09": 5, "g15": -1, "g21": 5} {
			kit.Eq(f, g, kit.Must(f.offset(g, f.a))(f), want)
		}
		kit.Eq(f, "second loss", f.skip(), stream.MetadataLoss{})
	})
}

// Offset retention continues while some offsets are lost.
func TestOffsetRetentionBesideLostOffsets(t *testing.T) {
	withMetaFixture(t, func(f *metaFixture) {
		f.lose(f.prefix[f.a]+"og10", f.prefix[f.a]+"og12")
		f.open(func(o *stream.Options) { o.OffsetRetention = time.Minute })
		time.Sleep(11 * time.Minute)
		kit.Eq(f, "expired offset", kit.Must(f.offset("g11", f.b))(f), -1)
	})
}

// An older offset applies only once the loss is accepted, and undoes no commit or deletion since the damage.
func TestOlderOffsets(t *testing.T) {
	withMetaFixture(t, func(f *metaFixture) {
		f.lose(f.prefix[f.a]+"og10", f.prefix[f.a]+"og12")
		f.open()
		f.wantCorrupt(f.offset("g10", f.a))
		kit.Must(f.eng.Admin().ResetOffsets(f.Context(), "g11", stream.ToOffset(2), f.a))(f)
		kit.Check(f, f.eng.Admin().DeleteGroup(f.Context(), "g12"))
		kit.Eq(f, "older offsets", f.skip().OlderOffsets, map[string][]stream.TopicPartition{"g10": {f.a}})
		for g, want := range map[string]int64{"g10": 5, "g11": 2, "g12": -1} {
			kit.Eq(f, g, kit.Must(f.offset(g, f.a))(f), want)
		}
	})
}

// A power cut at any step of isolating and accepting damage loses no readable key, and the repair can be repeated.
func TestPowerCutWhileGivingUpMetadata(t *testing.T) {
	withMetaFixture(t, func(f *metaFixture) {
		f.close()
		f.damage(f.prefix[f.a]+"og15", 0xff)
		sim, images := f.sim, []*vfs.Sim(nil)
		sim.OnOp(func(op vfs.Op) { images = append(images, sim.Cut(vfs.Cut{Seed: uint64(op.N), Keep: -1})) })
		f.open()
		f.skip()
		sim.OnOp(nil)
		f.sim = sim.Cut(vfs.Cut{})
		f.open()
		kit.Eq(f, "damage after the call has returned", f.verify(), nil)
		for _, f.sim = range images {
			f.open()
			f.skip()
			kit.Eq(f, "readable offset", kit.Must(f.offset("g21", f.a))(f), 5)
			kit.Eq(f, "end", endOf(f, f.eng, f.a), 20)
		}
	})
}

// Losing every key but those of the engine and its topics loses no record and shows no aborted one.
func TestLostCheckpoints(t *testing.T) {
	for _, upTo := range []string{"\x03", "\x08"} { // without and with the dirty marks
		withMetaFixture(t, func(f *metaFixture) {
			tx := begin(f, txnProducer(f, f.eng, "t"))
			put(f, tx, f.a, "aborted")
			kit.Check(f, tx.Abort(f.Context()))
			for i := 20; i < 60; i++ {
				fill(f, f.eng, f.a, i, i+1)
				fill(f, f.eng, f.b, i, i+1)
			}
			kit.Check(f, f.eng.Admin().DeleteRecords(f.Context(), map[stream.TopicPartition]int64{f.b: 50}))
			time.Sleep(time.Minute)
			f.withStore(func(db *pebble.DB) { kit.Check(f, db.DeleteRange([]byte{2}, []byte(upTo), nil)) })
			f.lose("\x02", upTo)
			f.open()
			f.wantCorrupt(f.eng.Admin().EndOffsets(f.Context(), f.a))
			create(f, f.eng, "new", 1)
			fill(f, f.eng, tp("new", 0), 0, 1)
			kit.Check(f, f.eng.Admin().SetOffsets(f.Context(), "g", offsetAt(tp("new", 0), 1)))
			kit.Eq(f, "checkpoints", f.skip().Checkpoints, []stream.TopicPartition{tp("x", 0), tp("y", 0)})
			for range 2 {
				kit.Eq(f, "committed records", seen(f, f.eng, stream.ReadCommitted, f.a), numbers(0, 60))
				got := values(readAll(f, f.eng, f.b))
				kit.Eq(f, "records", got, numbers(min(max(60-len(got), 1), 50), 60))
				f.open()
			}
		})
	}
}

// The loss of a recovery point cannot be accepted if recovery might then truncate damaged records.
func TestLostRecoveryPointOfADamagedLog(t *testing.T) {
	withMetaFixture(t, func(f *metaFixture) {
		f.lose(f.prefix[f.a]+"r", f.prefix[f.a]+"r")
		f.flip(slices.Max(f.files("/data/topics/"+f.a.String(), ".log")), 30, 1)
		f.open()
		f.wantCorrupt(f.eng.SkipCorruptMetadata(f.Context()))
		kit.Check(f, f.eng.Admin().DeleteTopic(f.Context(), f.a.Topic))
		f.skip()
	})
}

// A transaction whose decision may be lost is aborted by the administrator only.
func TestLostTransactionDecision(t *testing.T) {
	withMetaFixture(t, func(f *metaFixture) {
		tx := begin(f, txnProducer(f, f.eng, "t"))
		put(f, tx, f.a, "20")
		kit.Check(f, tx.Commit(f.Context()))
		f.sim = f.sim.Cut(vfs.Cut{}) // the marker is not durable yet
		f.lose("\x06t", "\x06t")
		f.open()
		f.wantCorrupt(f.eng.SkipCorruptMetadata(f.Context()))
		f.open()
		kit.Eq(f, "end", endOf(f, f.eng, f.a), 21)
		kit.Check(f, f.eng.Admin().AbortTransaction(f.Context(), f.a, f.newestProducer().ProducerID))
		kit.Eq(f, "transactions given up", f.skip().Transactions, true)
		wantNextTxnCommits(f, f.eng, txnProducer(f, f.eng, "t"), f.a)
	})
}

func (f *metaFixture) newestProducer() stream.ProducerInfo {
	all := kit.Must(f.eng.Admin().Producers(f.Context(), f.a))(f)
	return slices.MaxFunc(all, func(a, b stream.ProducerInfo) int { return int(a.ProducerID - b.ProducerID) })
}

// A named producer whose epoch may be lost continues with its sequence, under a new producer id.
func TestLostProducerName(t *testing.T) {
	withMetaFixture(t, func(f *metaFixture) {
		config := stream.ProducerConfig{Name: "n"}
		produce := func(sequence int64) int64 {
			p := newProducer(f, f.eng, config)
			kit.Eq(f, "sequence", kit.Must(p.LastSequence(f.Context(), f.a))(f), sequence-1)
			kit.Must(p.ProduceSync(f.Context(), &stream.Record{Topic: f.a.Topic, Sequence: sequence}))(f)
			return f.newestProducer().ProducerID
		}
		first := produce(1)
		f.lose("\x03n", "\x03n")
		f.open()
		f.wantCorrupt(f.eng.NewProducer(f.Context(), config))
		kit.Eq(f, "names given up", f.skip().NamedProducers, true)
		if second := produce(2); first < 1<<40 || second <= first {
			f.Fatalf("producer ids %d and %d", first, second)
		}
	})
}

// Open refuses a store that has lost topics, the leader epoch or the next producer id, and leaves its tables in place.
func TestOpenWithoutVitalMetadata(t *testing.T) {
	for _, key := range []string{"\x01x", "\x00incarnation", "\x00producer-id"} {
		withMetaFixture(t, func(f *metaFixture) {
			f.lose(key, key)
			tables := f.files("/data/meta", ".sst")
			f.wantCorrupt(stream.Open("/data", &stream.Options{FS: f.sim}))
			kit.Eq(f, "tables", f.files("/data/meta", ".sst"), tables)
		})
	}
}

// A running engine writes lost topics, its leader epoch and the next producer id again from memory.
func TestVitalMetadataLostWhileOpen(t *testing.T) {
	withMetaFixture(t, func(f *metaFixture) {
		f.sim = f.sim.Crash()
		f.open()
		before := f.newestProducer().ProducerID
		for range 60 { // until the new leader epoch is in a table
			f.commitAll(f.b, 6)
		}
		synctest.Wait()
		for _, name := range f.files("/data/meta", ".sst") {
			f.flip(name, 20, 0xff)
		}
		kit.Eq(f, "damage is found", len(f.verify()) > 0, true)
		f.open()
		f.skip()
		fill(f, f.eng, f.a, 20, 21)
		records := readAll(f, f.eng, f.a)
		kit.Eq(f, "records", values(records), numbers(0, 21))
		kit.Eq(f, "leader epoch", records[20].LeaderEpoch, 1)
		kit.Eq(f, "new producer id", f.newestProducer().ProducerID > before, true)
	})
}

// A partition whose directory is missing does not become empty when the loss of its recovery point is accepted.
func TestLostRecoveryPointOfAMissingLog(t *testing.T) {
	withMetaFixture(t, func(f *metaFixture) {
		f.lose(f.prefix[f.a]+"r", f.prefix[f.a]+"r")
		dir := "/data/topics/" + f.a.String()
		kit.Check(f, f.sim.Rename(dir, "/away"))
		f.open()
		f.wantCorrupt(f.eng.SkipCorruptMetadata(f.Context()))
		kit.Check(f, f.sim.Rename("/away", dir))
		f.skip()
		kit.Eq(f, "end", endOf(f, f.eng, f.a), 20)
	})
}

// A repair that may have lost a reader of a topic stops the deletion of its finished records.
func TestRepairTurnsOffDeleteFinished(t *testing.T) {
	withMetaFixture(t, func(f *metaFixture) {
		kit.Check(f, f.eng.Admin().AlterTopic(f.Context(), f.a.Topic, map[string]string{"runnel.delete.finished": "true"}))
		f.lose("\x08", "\x08\xff")
		f.open()
		f.verify()
		f.skip()
		kit.Eq(f, "it is on", kit.Must(f.eng.Broker().Topic(f.a.Topic))(f).DeletesFinished(), false)
	})
}
