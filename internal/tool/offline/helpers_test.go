package offline

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/log"
	"github.com/runnelmq/runnel/stream"
)

const firstSegment = "data/topics/t-0/00000000000000000000.log"

// stride is the number of disk operations between two interruptions of a repair or an import.
func stride() int { return kit.OneIn(60, 3) }

var t0 = stream.TopicPartition{Topic: "t"}

// A disk holds the engine's directory "data".
type disk struct {
	*vfs.Sim
	t *testing.T
}

func newDisk(t *testing.T) disk { return disk{vfs.NewSim(1), t} }

func (d disk) open() (*stream.Engine, error) {
	return stream.Open("data", internals.OnFS(d.Sim, stream.Options{SyncInterval: time.Hour, MinFree: -1}))
}

func (d disk) engine(fn func(e *stream.Engine)) {
	d.t.Helper()
	e := kit.Must(d.open())(d.t)
	defer func() { kit.Check(d.t, e.Close()) }()
	fn(e)
}

// produce writes each word as a batch to t-0, without a sync.
func (d disk) produce(e *stream.Engine, words string) {
	ctx := d.t.Context()
	_ = e.Admin().CreateTopic(ctx, "t", stream.TopicConfig{}) // it may exist
	p := kit.Must(e.NewProducer(ctx, stream.ProducerConfig{Acks: stream.AcksWritten}))(d.t)
	for word := range strings.FieldsSeq(words) {
		kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: "t", Value: []byte(word)}))(d.t)
	}
}

func (d disk) committed(e *stream.Engine, tp stream.TopicPartition) (all []stream.Record) {
	d.t.Helper()
	ctx := d.t.Context()
	c := kit.Must(e.NewConsumer(ctx, stream.ConsumerConfig{Isolation: stream.ReadCommitted, MaxWait: -1}))(d.t)
	kit.Check(d.t, c.Assign(tp))
	kit.Check(d.t, c.SeekToStart())
	for {
		rs := kit.Must(c.Poll(ctx, 0))(d.t)
		all = append(all, rs...)
		if len(rs) == 0 {
			return all
		}
	}
}

// want checks that the directory has no damage, and the committed records of a topic as offset:value.
func (d disk) want(topic, records string) {
	d.t.Helper()
	kit.Must(Check(d.t.Context(), Options{FS: d.Sim, Dir: "data", Report: func(f Finding) {
		if f.Damage {
			d.t.Error(f)
		}
	}}))(d.t)
	var got []string
	d.engine(func(e *stream.Engine) {
		for _, r := range d.committed(e, stream.TopicPartition{Topic: topic}) {
			got = append(got, fmt.Sprintf("%d:%s", r.Offset, r.Value))
		}
		kit.Check(d.t, e.Verify(d.t.Context(), func(c *stream.CorruptError) { d.t.Error(c) }))
	})
	kit.Eq(d.t, topic, strings.Join(got, " "), records)
}

func (d disk) tryRepair(fsys vfs.FS) (Summary, error) {
	return Repair(d.t.Context(), Options{FS: fsys, Dir: "data", Report: func(Finding) {}})
}

func (d disk) repair() Summary { d.t.Helper(); return kit.Must(d.tryRepair(d.Sim))(d.t) }

func (d disk) read(name string) []byte { return kit.Must(readFile(d, name))(d.t) }

func (d disk) write(name string, b []byte) {
	kit.Check(d.t, makeDirs(d, ".", name[:strings.LastIndexByte(name, '/')]))
	kit.Check(d.t, replaceFile(d, name, bytes.NewReader(b)))
}

// zero overwrites the batches with these offsets in a segment.
func (d disk) zero(name string, offsets ...int64) {
	data := d.read(name)
	for rest := data; !isZero(rest); {
		b := batch.Batch(rest[:batch.Batch(rest).Size()])
		rest = rest[len(b):]
		if slices.Contains(offsets, b.BaseOffset()) {
			clear(b)
		}
	}
	d.write(name, data)
}

// segment builds batches of leader epoch 7, a word for each offset. "-" is a gap. A letter and a digit are the producer
// and epoch of a transactional record; with "+" or "!" after them, of a commit or abort marker. Other words are plain.
func segment(base int64, script string) (data []byte) {
	for i, word := range strings.Fields(script) {
		var builder batch.Builder
		builder.Reset(nil)
		builder.Append(1000, nil, []byte(word), nil)
		stamp := batch.Stamp{ProducerID: -1, ProducerEpoch: -1, BaseSequence: -1}
		if len(word) > 1 {
			stamp = batch.Stamp{ProducerID: int64(word[0]), ProducerEpoch: int16(word[1] - '0')}
			stamp.Attributes = batch.AttrTransactional
		}
		b := builder.Seal(stamp)
		if len(word) == 3 {
			b = marker(log.OpenTxn{ProducerID: stamp.ProducerID, Epoch: stamp.ProducerEpoch}, word[2] == '+', 0)
		}
		b.SetOffset(base+int64(i), 7)
		if word != "-" {
			data = append(data, b...)
		}
	}
	return data
}

func (d disk) tryImport(from vfs.FS, dir string) error {
	sources, err := FindSources(from, []string{dir})
	if err != nil {
		return err
	}
	return Import(d.t.Context(), ImportOptions{FS: d.Sim, Dir: "data", From: from, Report: func(Imported) {}}, sources)
}

// source returns a broker's directory "k" with a partition of t for each script.
func source(t *testing.T, scripts ...string) disk {
	d := newDisk(t)
	for i, script := range scripts {
		d.write(fmt.Sprintf("k/t-%d/%s", i, offsetName(0, extLog)), segment(0, script))
	}
	return d
}

func withLogs(t *testing.T, scripts ...string) disk {
	d := newDisk(t)
	kit.Check(t, d.tryImport(source(t, scripts...), "k"))
	return d
}

// interrupt calls check with what fn leaves if a power cut or a full disk stops it.
func (d disk) interrupt(fn func(disk) error, check func(disk)) {
	r := kit.Rand(d.t)
	whole := disk{d.Crash(), d.t}
	var images []*vfs.Sim
	whole.OnOp(func(vfs.Op) { images = append(images, whole.Cut(vfs.Cut{Seed: r.Uint64(), Keep: -1})) })
	kit.Check(d.t, fn(whole))
	for n := r.IntN(stride()); n < len(images) && !d.t.Failed(); n += stride() {
		check(disk{images[n], d.t})
		full := disk{d.Crash(), d.t}
		first := full.Ops()
		full.Inject(func(op vfs.Op) error {
			if op.N-first > n && op.Kind < vfs.OpRead && op.Kind != vfs.OpRemove {
				return vfs.ErrNoSpace
			}
			return nil
		})
		_ = fn(full)
		full.Inject(nil)
		check(full)
	}
}
