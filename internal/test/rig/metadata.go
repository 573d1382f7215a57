package rig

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

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// MetaFixture is an engine with topics a and b. Each has 20 records, and MetaGroups groups have committed offset 5.
type MetaFixture struct {
	*testing.T
	Sim    *vfs.Sim
	Eng    *stream.Engine
	A, B   stream.TopicPartition // the keys of a come first in the store
	Prefix map[stream.TopicPartition]string
	Events atomic.Int32
}

const MetaGroups = 30

func metaGroup(n int) string { return fmt.Sprintf("g%02d", n) }

func WithMetaFixture(t *testing.T, fn func(f *MetaFixture)) {
	synctest.Test(t, func(t *testing.T) {
		f := &MetaFixture{T: t, Sim: vfs.NewSim(1), A: TP("x", 0), B: TP("y", 0)}
		f.Prefix = map[stream.TopicPartition]string{}
		f.Open()
		defer f.Close()
		for _, p := range []stream.TopicPartition{f.A, f.B} {
			CreateWithSmallSegments(t, f.Eng, p.Topic, 1)
			for i := range 20 {
				Fill(t, f.Eng, p, i, i+1)
			}
			f.CommitAll(p, 5)
			id := kit.Must(internals.Broker(f.Eng).Catalog.Topic(p.Topic))(t).ID()
			f.Prefix[p] = "\x02" + string(id[:]) + "\x00\x00\x00\x00"
		}
		if f.Prefix[f.A] > f.Prefix[f.B] {
			f.A, f.B = f.B, f.A
		}
		fn(f)
	})
}

// CommitAll commits offsets with enough metadata to fill several blocks.
func (f *MetaFixture) CommitAll(p stream.TopicPartition, offset int64) {
	for g := range MetaGroups {
		o := stream.Offsets{p: {Offset: offset, Metadata: strings.Repeat("m", 700)}}
		kit.Check(f, f.Eng.Admin().SetOffsets(f.Context(), metaGroup(g), o))
	}
}

func (f *MetaFixture) Open(change ...func(*stream.Options)) {
	f.Helper()
	f.Close()
	f.Events.Store(0)
	o := *internals.OnFS(f.Sim, stream.Options{MinFree: -1, Events: stream.Events{
		Corrupt:    func(*stream.CorruptError) { f.Events.Add(1) },
		MetaFailed: func(err error) { f.Errorf("the store has stopped: %v", err) },
		TailCut:    func(p stream.TopicPartition, _, _ int64, _ string) { f.Errorf("%s was cut", p) },
	}})
	for _, c := range change {
		c(&o)
	}
	f.Eng = kit.Must(stream.Open("/data", &o))(f)
}

func (f *MetaFixture) Close() {
	if eng := f.Eng; eng != nil {
		f.Eng = nil
		kit.Check(f, eng.Close())
	}
}

func (f *MetaFixture) Files(dir, suffix string) (names []string) {
	for _, i := range kit.Must(f.Sim.List(dir))(f) {
		if strings.HasSuffix(i.Name, suffix) {
			names = append(names, path.Join(dir, i.Name))
		}
	}
	return names
}

func (f *MetaFixture) Flip(name string, pos int64, mask byte) {
	file, b := kit.Must(f.Sim.Open(name, 0))(f), []byte{0}
	kit.Must(file.ReadAt(b, pos))(f)
	kit.Must(file.WriteAt([]byte{b[0] ^ mask}, pos))(f)
	kit.Check(f, errors.Join(file.Sync(), file.Close()))
}

// Damage flips bits in the block that holds the newest version of a key.
func (f *MetaFixture) Damage(key string, mask byte) {
	f.Helper()
	o := &pebble.Options{}
	o.EnsureDefaults()
	for _, name := range slices.Backward(f.Files("/data/meta", ".sst")) {
		file := kit.Must(sstable.NewSimpleReadable(kit.Must(f.Sim.Pebble().Open(name))(f)))(f)
		r := kit.Must(sstable.NewReader(f.Context(), file, o.MakeReaderOptions()))(f)
		it := kit.Must(r.NewIter(sstable.NoTransforms, nil, nil, sstable.AssertNoBlobHandles))(f)
		kv := it.SeekGE([]byte(key), 0)
		found := kv != nil && bytes.Equal(kv.K.UserKey, []byte(key))
		blockEnd := kit.Must(r.EstimateDiskUsage([]byte{0}, []byte(key), sstable.NoReadEnv))(f)
		kit.Check(f, errors.Join(it.Close(), r.Close()))
		if found {
			f.Flip(name, int64(blockEnd)-20, mask)
			return
		}
	}
	f.Fatalf("key %q is in no table", key)
}

// WithStore changes the closed store through pebble, without compactions, and leaves the change in a new table.
func (f *MetaFixture) WithStore(fn func(db *pebble.DB)) {
	f.Close()
	db := kit.Must(pebble.Open("/data/meta", &pebble.Options{
		FS: f.Sim.Pebble(), DisableAutomaticCompactions: true, Logger: QuietPebble{f},
	}))(f)
	fn(db)
	kit.Check(f, errors.Join(db.Flush(), db.Close()))
}

type QuietPebble struct{ testing.TB }

func (QuietPebble) Infof(string, ...any) {}

// Lose closes the engine and destroys a newer version of the keys from first to last. Their older values stay.
func (f *MetaFixture) Lose(first, last string) {
	f.WithStore(func(db *pebble.DB) {
		kit.Check(f, errors.Join(db.Set([]byte(first), nil, nil), db.Set([]byte(last), nil, nil)))
	})
	f.Damage(first, 0xff)
}

// Offset returns a committed offset, -1 if there is none.
func (f *MetaFixture) Offset(group string, p stream.TopicPartition) (int64, error) {
	c := kit.Must(f.Eng.NewConsumer(f.Context(), stream.ConsumerConfig{Group: group}))(f)
	defer c.Close(f.Context())
	all, err := c.Committed(f.Context(), p)
	if o, ok := all[p]; ok {
		return o.Offset, err
	}
	return -1, err
}

func (f *MetaFixture) Verify() (found []*stream.CorruptError) {
	f.Helper()
	kit.Check(f, f.Eng.Verify(f.Context(), func(e *stream.CorruptError) { found = append(found, e) }))
	return found
}

func (f *MetaFixture) SkipCorrupt() stream.MetadataLoss {
	f.Helper()
	loss := kit.Must(f.Eng.SkipCorruptMetadata(f.Context()))(f)
	kit.Eq(f, "damage after giving up", f.Verify(), nil)
	return loss
}

func (f *MetaFixture) WantCorrupt(_ any, err error) {
	f.Helper()
	if !errors.Is(err, stream.ErrCorrupt) || stream.IsRetriable(err) {
		f.Fatalf("error %v, want ErrCorrupt that is not retriable", err)
	}
}

func (f *MetaFixture) NewestProducer() stream.ProducerInfo {
	all := kit.Must(f.Eng.Admin().Producers(f.Context(), f.A))(f)
	return slices.MaxFunc(all, func(a, b stream.ProducerInfo) int { return int(a.ProducerID - b.ProducerID) })
}
