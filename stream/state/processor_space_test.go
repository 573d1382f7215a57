package state_test

import (
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

var blobs = state.Table[[]byte]{Name: "blobs", Codec: stream.BytesCodec()}

const blobBytes = 100_000

// putBlobs gives so many keys new values that do not compress.
func (in *instance) putBlobs(count int) error {
	return in.update(func(tx *state.Tx) {
		blob := make([]byte, blobBytes)
		for i := range count {
			_, _ = rand.Read(blob)
			blobs.Put(tx, fmt.Sprint(i), blob)
		}
	})
}

// startOn runs a summing processor whose cache is on a simulated disk.
func (r *rig) startOn(disk *vfs.Sim) *instance {
	r.config.Dir = "/cache"
	return r.start(func(p *state.Processor) {
		p.UseDisk(disk)
		summing(p)
	})
}

// openOn replaces the rig's engine by one on a simulated disk.
func (r *rig) openOn(disk *vfs.Sim, o stream.Options) {
	internals.SetFS(&o, disk)
	eng := kit.Must(stream.Open("/data", &o))(r)
	r.Cleanup(func() { _ = eng.Close() })
	r.eng, r.client = eng, eng
}

func freeOn(disk *vfs.Sim) int64 {
	free, _, _ := disk.Free("/")
	return free
}

// A cache gives back the space of replaced values without further writes.
func TestQuietCacheShrinks(t *testing.T) {
	onEngine(t, func(r *rig) {
		disk := vfs.NewSim(1)
		in := r.startOn(disk)
		kit.Check(r, in.putBlobs(10))
		kit.Advance(2 * time.Minute)
		in.mustUpdate(func(tx *state.Tx) {
			for i := range 10 {
				blobs.Put(tx, fmt.Sprint(i), []byte("small"))
			}
		})
		kit.Advance(time.Hour)
		if size := cache.Size(disk, "/cache/p.state"); size == 0 || size > blobBytes {
			r.Errorf("the cache has %d bytes", size)
		}
	})
}

// Each change of a quiet cache leaves a small table, which slows reads. So the tables are merged, but only if there are many reads.
func TestReadsMergeAQuietCache(t *testing.T) {
	onEngine(t, func(r *rig) {
		disk := vfs.NewSim(1)
		tables := func() int {
			files := kit.Must(disk.List("/cache/p.state"))(r)
			return len(slices.DeleteFunc(files, func(file vfs.Info) bool { return !strings.HasSuffix(file.Name, ".sst") }))
		}
		in := r.startOn(disk)
		kit.Check(r, in.putBlobs(10))
		for range 20 {
			kit.Advance(15 * time.Minute)
			r.send("ann", 1)
		}
		kit.Advance(time.Hour)
		kit.Eq(r, "has many tables", tables() >= 20, true)
		in.view(func(v *state.View) {
			for range 10_000 {
				blobs.Get(v, "absent")
			}
		})
		kit.Advance(10 * time.Second)
		kit.Eq(r, "tables after many reads", tables(), 1)
	})
}

// A cache whose old values have filled its disk is rebuilt.
func TestCacheThatHasFilledItsDisk(t *testing.T) {
	onEngine(t, func(r *rig) {
		disk := vfs.NewSim(1)
		disk.SetFree(25 * blobBytes)
		in := r.startOn(disk)
		for range 6 {
			kit.Check(r, in.putBlobs(10))
			r.send("ann", 1)
			kit.Advance(15 * time.Minute)
		}
		r.log.Reset()
		kit.Advance(time.Hour)
		kit.Eq(r, "the log of the last hour", r.log.String(), "")
		kit.Check(r, r.metrics().Err)
		in.wantSums("ann:6")
	})
}

// The rebuild also fits if the state topic has more old values than the cache's disk can hold.
func TestRebuildFromATopicWithOldValues(t *testing.T) {
	kit.Slow(t)
	onEngine(t, func(r *rig) {
		r.ensure(stateTopic, stream.TopicConfig{Cleanup: stream.CleanupCompact}) // whose one segment is not compacted by itself
		in := r.start(summing)
		for range 30 {
			kit.Check(r, in.putBlobs(20))
		}
		in.stop()

		disk := vfs.NewSim(1)
		disk.SetFree(45 * blobBytes)
		r.startOn(disk)
		kit.Advance(5 * time.Minute)
		kit.Check(r, r.metrics().Err)
		kit.Eq(r, "rebuilds", r.log.Count("rebuilds its cache"), 1)
	})
}

// A cache on the engine's disk leaves the engine room for its markers, its store and its compactions.
func TestCacheSparesTheReserve(t *testing.T) {
	onEngine(t, func(r *rig) {
		const minFree = 16 * blobBytes
		disk := vfs.NewSim(1)
		r.openOn(disk, stream.Options{MinFree: minFree})
		in := r.startOn(disk)
		kit.Check(r, in.putBlobs(15))
		disk.SetFree(minFree)
		for range 300 {
			kit.Advance(time.Second)
			if free := freeOn(disk); free < minFree/4 {
				r.Fatalf("%d bytes are free", free)
			}
		}
		kit.Contains(r, r.log.String(), "are kept for the engine")

		disk.SetFree(-1)
		kit.Advance(time.Minute)
		kit.Check(r, in.Wait(r.Context(), r.send("ann", 1)))
	})
}

// fillInput sends events of 1 until the disk is full, and returns their number.
func (r *rig) fillInput(keys, padding int) (sent int64) {
	p := kit.Must(r.eng.NewProducer(r.Context(), stream.ProducerConfig{}))(r)
	defer p.Close(r.Context())
	value := append([]byte(`{"N":1}`), bytes.Repeat([]byte(" "), padding)...)
	for size := 256; size > 0; {
		records := make([]stream.Record, size)
		for i := range records {
			records[i] = stream.Record{Topic: events.Topic, Key: fmt.Append(nil, (int(sent)+i)%keys), Value: value}
		}
		results, err := p.ProduceAll(r.Context(), records, nil)
		if errors.Is(err, stream.ErrDiskFull) {
			size /= 4
		} else {
			kit.Check(r, err)
		}
		for _, result := range results {
			if result.Err == nil {
				sent++
			}
		}
	}
	return sent
}

// An input with DeleteFinished that has filled the disk is worked off in the reserve.
func TestInputThatHasFilledTheDisk(t *testing.T) {
	kit.Slow(t)
	for name, c := range map[string]struct{ partitions, keys, padding int }{
		"few keys": {1, 10, 2000}, "many keys and partitions": {8, 5000, kit.Size(500, 50)},
	} {
		t.Run(name, func(t *testing.T) {
			onEngine(t, func(r *rig) {
				const diskBytes = 32 << 20
				disk := vfs.NewSim(1)
				disk.SetFree(diskBytes)
				r.openOn(disk, stream.Options{})
				r.ensure(events.Topic, stream.TopicConfig{Partitions: c.partitions, DeleteFinished: true})
				sent := r.fillInput(c.keys, c.padding)

				in := r.startOn(disk)
				kit.Advance(20 * time.Minute)
				var total int64
				in.view(func(v *state.View) {
					for _, n := range sums.Scan(v, state.Range{}) {
						total += n
					}
				})
				kit.Eq(r, "total", total, sent)
				kit.Eq(r, "half of the disk is free", freeOn(disk) > diskBytes/2, true)
			})
		})
	}
}

func TestShardsWorkOffAFullDisk(t *testing.T) {
	onEngine(t, func(r *rig) {
		disk := vfs.NewSim(1)
		disk.SetFree(32 << 20)
		r.openOn(disk, stream.Options{})
		r.ensure(events.Topic, stream.TopicConfig{Partitions: 3, DeleteFinished: true})
		m := r.startShards(3, summing)
		m.catchUp()
		m.run.stop()
		const key = "0" // the only one of fillInput
		kit.Eq(r, "its shard has a transactional id of its own", m.For(key) != m.All()[0], true)
		sent := r.fillInput(1, 2000)

		m = r.startShards(3, summing)
		kit.Advance(20 * time.Minute)
		kit.Eq(r, "the sum", kit.Must(m.sumOf(key))(r), sent)
	})
}

// A processor that frees no input leaves the reserve to those that do.
func TestReserveIsOnlyForFreeingInput(t *testing.T) {
	for _, deletesFinished := range []bool{false, true} {
		inBubble(t, false, func(r *rig) {
			disk := vfs.NewSim(1)
			r.openOn(disk, stream.Options{MinFree: 16 * blobBytes})
			r.config.Topic.DeleteFinished = deletesFinished
			in := r.start(summing)
			r.send("ann", 1)
			kit.Advance(5 * time.Minute)
			disk.SetFree(16 * blobBytes)
			kit.Is(r, in.putBlobs(2), stream.ErrDiskFull)
		})
	}
}

// interruptedClient fails one read of the state topic, as soon as isTime says so.
type interruptedClient struct {
	stream.Client
	isTime    func() bool
	hasFailed atomic.Bool
}

func (c *interruptedClient) NewConsumer(ctx ctxType, config stream.ConsumerConfig) (stream.Consumer, error) {
	if config.Group == "" && c.isTime() && !c.hasFailed.Swap(true) {
		return nil, errBroken
	}
	return c.Client.NewConsumer(ctx, config)
}

// Producers do not take the space that a rebuilt cache needs. A rebuild that cannot begin is tried again.
func TestRebuiltCacheKeepsItsSpace(t *testing.T) {
	onEngine(t, func(r *rig) {
		const minFree = 8 * blobBytes
		disk := vfs.NewSim(1)
		r.openOn(disk, stream.Options{MinFree: minFree})
		r.ensure("other", stream.TopicConfig{})
		producer := kit.Must(r.eng.NewProducer(r.Context(), stream.ProducerConfig{}))(r)
		produce := func() error {
			_, err := producer.ProduceSync(r.Context(), &stream.Record{Topic: "other", Value: make([]byte, blobBytes)})
			return err
		}
		isRebuildDue := func() bool { return r.log.Count("are kept for the engine") == 3 }
		r.client = &interruptedClient{Client: r.client, isTime: isRebuildDue}
		in := r.startOn(disk)
		for range 3 {
			kit.Advance(2 * time.Minute)
			kit.Check(r, in.putBlobs(10))
		}
		disk.SetFree(minFree)
		for range 600 {
			kit.Advance(time.Second)
			_ = produce()
		}
		kit.Eq(r, "rebuilds", r.log.Count("rebuilds its cache"), 1)
		kit.Eq(r, "the cache is written", cache.Size(disk, "/cache/p.state") >= 10*blobBytes, true)
		kit.Eq(r, "it has room for a compaction", freeOn(disk) >= 15*blobBytes, true)

		in.stop()
		kit.Check(r, produce())
	})
}

// A cache without room for a compaction keeps working, and Erase does not wait for that room.
func TestCacheWithoutRoomToCompact(t *testing.T) {
	onEngine(t, func(r *rig) {
		disk := vfs.NewSim(1)
		disk.SetFree(15 * blobBytes)
		in := r.startOn(disk)
		kit.Check(r, in.putBlobs(10))
		for range 20 {
			r.sendAt("ann", 1, time.Now())
			kit.Advance(2 * time.Minute)
		}
		in.wantSums("ann:20")
		kit.Eq(r, "warnings", r.log.Count("WARN"), 0)
		kit.Check(r, in.Erase(r.Context(), "0", "1", "2", "3", "4", "5", "6", "7", "8"))
	})
}

// Others on a shared disk have used most of a large reserve. The caches still have room.
func TestLookupBesideALargeReserve(t *testing.T) {
	kit.Slow(t)
	onEngine(t, func(r *rig) {
		disk := vfs.NewSim(1)
		r.openOn(disk, stream.Options{MinFree: 200 << 30})
		plans := state.Lookup[[]byte]{Topic: "plans", Codec: stream.BytesCodec()}
		r.ensure(events.Topic, stream.TopicConfig{})
		for i := range 150 { // more than the cache keeps in memory
			streamtest.ProduceRecords(r, r.eng, plans.Topic, stream.Record{Key: fmt.Append(nil, i), Value: make([]byte, blobBytes)})
		}
		disk.SetFree(73 << 30)
		r.config.Dir = "/cache"
		in := r.start(func(p *state.Processor) {
			p.UseDisk(disk)
			plans.Follow(p)
			summing(p)
		})
		kit.Advance(20 * time.Minute)
		kit.Eq(r, "failures of a cache", r.log.Count("are kept for the engine"), 0)
		in.view(func(v *state.View) {
			_, ok := plans.Get(v, "7")
			kit.Eq(r, "has the key", ok, true)
		})
	})
}

// A state that has filled its disk can delete keys, and then has room again.
func TestStateThatHasFilledItsDisk(t *testing.T) {
	kit.Slow(t)
	for name, free := range map[string]func(in *instance, keys []string) error{
		"Delete": func(in *instance, keys []string) error {
			return in.update(func(tx *state.Tx) {
				for _, key := range keys {
					blobs.Delete(tx, key)
				}
			})
		},
		"Erase": func(in *instance, keys []string) error { return in.Erase(in.rig.Context(), keys...) },
	} {
		t.Run(name, func(t *testing.T) {
			onEngine(t, func(r *rig) {
				disk := vfs.NewSim(1)
				disk.SetFree(20 << 20)
				r.openOn(disk, stream.Options{MinFree: 4 << 20})
				in := r.start(summing)
				var keys []string
				put := func(size int) error {
					return in.update(func(tx *state.Tx) { blobs.Put(tx, fmt.Sprint(len(keys)), make([]byte, size)) })
				}
				for size := blobBytes; size > 0; size /= 10 {
					for put(size) == nil {
						keys = append(keys, fmt.Sprint(len(keys)))
					}
					kit.Advance(20 * time.Minute)
				}
				disk.SetFree(3 << 20)
				kit.Is(r, put(blobBytes), stream.ErrDiskFull)
				kit.Check(r, free(in, keys[:len(keys)/2]))
				kit.Advance(20 * time.Minute)
				kit.Check(r, put(blobBytes))
			})
		})
	}
}

// A small deletion fits into the space that its segment has already, and must free the values all the same.
func TestFewDeletionsOnAFullDisk(t *testing.T) {
	onEngine(t, func(r *rig) {
		disk := vfs.NewSim(1)
		disk.SetFree(20 << 20)
		r.openOn(disk, stream.Options{MinFree: 4 << 20})
		in := r.start(summing)
		count := 0
		put := func() error {
			return in.update(func(tx *state.Tx) { blobs.Put(tx, fmt.Sprint(count), make([]byte, blobBytes)) })
		}
		for range 2 {
			kit.Advance(20 * time.Minute)
			for put() == nil {
				count++
			}
		}
		in.deleteBlobs(30)
		kit.Advance(20 * time.Minute)
		kit.Check(r, put())
	})
}

// A shared disk is short of space now and then. That is no reason to rewrite a state in which nothing was deleted.
func TestFullDiskCompactsOnlyAfterADeletion(t *testing.T) {
	onEngine(t, func(r *rig) {
		var log kit.Log
		disk := vfs.NewSim(1)
		r.openOn(disk, stream.Options{MinFree: 100 << 30, Logger: log.Logger()})
		in := r.start(summing)
		kit.Check(r, in.putBlobs(10))
		kit.Advance(time.Hour)
		log.Reset()
		for range 5 {
			disk.SetFree(101 << 30)
			kit.Check(r, in.Wait(r.Context(), r.send("ann", 1)))
			disk.SetFree(99 << 30)
			kit.Advance(20 * time.Minute)
		}
		kit.Eq(r, "compactions without a deletion", log.Count("partition compacted"), 0)

		in.deleteBlobs(1)
		in.stop()
		kit.Check(r, r.eng.Close())
		r.openOn(disk, stream.Options{MinFree: 100 << 30, Logger: log.Logger()})
		kit.Advance(20 * time.Minute)
		kit.Eq(r, "has compacted after a deletion and a restart", log.Count("partition compacted") > 0, true)
	})
}

// A compaction that does not fit has written until the disk was full. So it is seldom repeated, unless there is more room, or less to keep.
func TestCompactionThatDoesNotFitAfterADeletion(t *testing.T) {
	kit.Slow(t)
	for name, c := range map[string]struct {
		remedy func(*vfs.Sim, *instance)
		wait   time.Duration
	}{
		"more room":    {func(disk *vfs.Sim, _ *instance) { disk.SetFree(14 << 20) }, time.Minute},
		"less to keep": {func(_ *vfs.Sim, in *instance) { in.deleteBlobs(80) }, 17 * time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			onEngine(t, func(r *rig) {
				var log kit.Log
				disk := vfs.NewSim(1)
				r.openOn(disk, stream.Options{MinFree: 16 << 20, Logger: log.Logger()})
				in := r.start(summing)
				kit.Check(r, in.putBlobs(80))
				kit.Advance(time.Hour)
				disk.SetFree(10 << 20)
				in.deleteBlobs(1)
				kit.Advance(150 * time.Minute)
				if failures := log.Count("cannot compact"); failures < 5 || failures > 12 {
					r.Errorf("%d compactions have failed", failures)
				}
				log.Reset()
				c.remedy(disk, in)
				kit.Advance(c.wait)
				kit.Contains(r, log.String(), "partition compacted")
			})
		})
	}
}

func (in *instance) deleteBlobs(count int) {
	in.mustUpdate(func(tx *state.Tx) {
		for i := range count {
			blobs.Delete(tx, fmt.Sprint(i))
		}
	})
}

// Others on a shared disk have used most of a large reserve. A state can still delete keys.
func TestDeletionBesideALargeReserve(t *testing.T) {
	onEngine(t, func(r *rig) {
		disk := vfs.NewSim(1)
		r.openOn(disk, stream.Options{MinFree: 200 << 30})
		in := r.start(summing)
		in.putEmptyBlobs(20_000)
		disk.SetFree(73 << 30)
		in.deleteBlobs(20_000)
	})
}

func (in *instance) putEmptyBlobs(count int) {
	in.mustUpdate(func(tx *state.Tx) {
		for i := range count {
			blobs.Put(tx, fmt.Sprint(i), []byte{})
		}
	})
}

// A deletion that also has output cannot commit on a full disk, so its attempts must not use up the reserve.
func TestDeletionWithOutputSparesTheReserve(t *testing.T) {
	kit.Slow(t)
	onEngine(t, func(r *rig) {
		const keys, free = 5000, 15 << 20
		disk := vfs.NewSim(1)
		r.openOn(disk, stream.Options{MinFree: 16 << 20})
		out := state.Output[int]{Topic: "closed"}
		in := r.start(summing)
		in.mustUpdate(func(tx *state.Tx) { out.Produce(tx, "", 0) })
		in.putEmptyBlobs(keys)
		disk.SetFree(free)
		for range 30 {
			kit.Is(r, in.update(func(tx *state.Tx) {
				for i := range keys {
					blobs.Delete(tx, fmt.Sprint(i))
				}
				out.Produce(tx, "", 1)
			}), stream.ErrDiskFull)
		}
		if used := free - freeOn(disk); used > 1<<20 {
			r.Errorf("the attempts have used %d bytes of the reserve", used)
		}
	})
}

// A call that deletes small values and stores a large one frees nothing, so it may not use the reserve.
func TestDeletionWithALargeValueSparesTheReserve(t *testing.T) {
	onEngine(t, func(r *rig) {
		disk := vfs.NewSim(1)
		r.openOn(disk, stream.Options{MinFree: 16 << 20})
		in := r.start(summing)
		in.putEmptyBlobs(2)
		disk.SetFree(15 << 20)
		blob := make([]byte, 5*blobBytes)
		_, _ = rand.Read(blob)
		kit.Is(r, in.update(func(tx *state.Tx) {
			blobs.Delete(tx, "0")
			blobs.Put(tx, "1", blob)
		}), stream.ErrDiskFull)
	})
}

// Erase rewrites a cache piece by piece, so it needs much less room than the cache has.
func TestEraseNeedsLittleRoom(t *testing.T) {
	kit.LongOnly(t, "it stores 200 MB")
	kit.CountsCosts(t)
	onEngine(t, func(r *rig) {
		const count = 2000
		disk := vfs.NewSim(1)
		in := r.startOn(disk)
		var keys []string
		for i := range count {
			in.mustUpdate(func(tx *state.Tx) {
				blob := make([]byte, blobBytes)
				_, _ = rand.Read(blob)
				blobs.Put(tx, fmt.Sprint(i), blob)
			})
			if i%10 == 0 {
				keys = append(keys, fmt.Sprint(i))
			}
		}
		kit.Check(r, in.Erase(r.Context(), "1"))
		disk.SetFree(count * blobBytes / 2)
		kit.Check(r, in.Erase(r.Context(), keys...))
		kit.Eq(r, "warnings", r.log.Count("WARN"), 0)
	})
}
