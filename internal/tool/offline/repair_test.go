package offline

import (
	"bytes"
	"errors"
	"fmt"
	"path"
	"strings"
	"syscall"
	"testing"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// A lost marker never shows aborted records, and hides committed ones only if nothing proves the commit. (B2)
func TestLostMarkers(t *testing.T) {
	for i, c := range []struct {
		log, other        string
		lost              []int64
		want, withoutMeta string
	}{
		{"a0 a0! a0 a0+", "", []int64{1}, "2:a0", "2:a0"},
		{"a0 a1+ a1 a2!", "", []int64{1}, "0:a0", ""},
		{"a0 a0+ x", "a0 a1!", []int64{1}, "0:a0 2:x", "2:x"},
		{"a0 a0+ a0 a0!", "", []int64{1}, "0:a0", ""},
		{"a0 a1! a1 a2+", "", []int64{1, 2}, "", ""},
		{"a0 x a0 a1+", "", []int64{1}, "0:a0 2:a0", "0:a0 2:a0"},
		{"a0 a1+ x", "", []int64{1}, "0:a0 2:x", "2:x"},
		{"a0 a1+ x", "a0 a1+", []int64{1}, "0:a0 2:x", "0:a0 2:x"},
		{"a0 b0 b0! a0+ b0 b0+", "", []int64{2}, "0:a0 4:b0", ""},
	} {
		t.Run(c.log, func(t *testing.T) {
			if i > 1 {
				kit.Slow(t)
			}
			d := withLogs(t, c.log, c.other)
			d.zero(firstSegment, c.lost...)
			bare := disk{d.Crash(), t}
			d.repair()
			d.want("t", c.want)
			kit.Check(t, removeAll(bare, "data/meta"))
			bare.repair()
			bare.want("t", c.withoutMeta)
		})
	}
}

// An interrupted repair can be run again, keeps the old file, and lets no engine see a mixture. (A7)
func TestInterruptedRepair(t *testing.T) {
	d := withLogs(t, "a0 a0! a0 a0+")
	d.zero(firstSegment, 1)
	damaged := d.read(firstSegment)
	d.interrupt(func(d disk) error { _, err := d.tryRepair(d.Sim); return err }, func(d disk) {
		if e, err := (disk{d.Crash(), t}).open(); err == nil {
			kit.Check(t, e.Close())
			if !bytes.Equal(d.read(firstSegment), damaged) {
				d.want("t", "2:a0")
			}
		} else if !strings.Contains(err.Error(), "run runnel repair --apply") {
			t.Fatal(err)
		}
		d.repair()
		d.want("t", "2:a0")
		kit.Eq(t, "the old file", d.read(strings.Replace(firstSegment, "data", "data/repair/1/old", 1)), damaged)
	})
}

// Quarantined batches go back to their offsets if those are unused, and otherwise to a new topic. (A5, B2)
func TestQuarantine(t *testing.T) {
	live, d := newDisk(t), disk{t: t}
	live.engine(func(e *stream.Engine) {
		live.produce(e, "a b c d")
		p := kit.Must(e.NewProducer(t.Context(), stream.ProducerConfig{TransactionalID: "x"}))(t)
		tx := kit.Must(p.Begin(t.Context()))(t)
		kit.Must(tx.ProduceSync(t.Context(), &stream.Record{Topic: "t", Acks: stream.AcksWritten}))(t)
		d.Sim = live.Cut(vfs.Cut{Keep: 1})
	})
	d.zero(firstSegment, 1)
	uncut := disk{d.Crash(), t}
	d.engine(func(*stream.Engine) {})
	for _, d := range []disk{uncut, {d.Crash(), t}} {
		kit.Eq(t, "damage", d.repair().Damage, 0)
		d.want("t", "0:a 2:c 3:d")
	}
	d.engine(func(e *stream.Engine) { d.produce(e, "x y") })
	d.repair()
	d.want("t", "0:a 1:x 2:y")
	d.want("t.recovered1", "0:c 1:d")
	kit.Eq(t, "actions of a second repair", d.repair().Actions, 0)
}

// A log that has lost its end uses no offset again, even if a crash has left that end unknown. (A5)
func TestLostEnd(t *testing.T) {
	d, killed := newDisk(t), disk{t: t}
	d.engine(func(e *stream.Engine) { d.produce(e, "a b") })
	d.engine(func(e *stream.Engine) { d.produce(e, "c"); killed.Sim = d.Crash() })
	for next, d := range map[int64]disk{3: d, 2 + maxSpan: killed} {
		d.write(firstSegment, d.read(firstSegment)[:100])
		d.repair()
		d.engine(func(e *stream.Engine) {
			d.produce(e, "x")
			c := kit.Must(e.NewConsumer(t.Context(), stream.ConsumerConfig{}))(t)
			kit.Check(t, errors.Join(c.Assign(t0), c.SeekToStart()))
			kit.Eq(t, "lag", kit.Must(c.Lag(t.Context()))(t)[t0].Records, 2)
		})
		d.want("t", fmt.Sprintf("0:a %d:x", next))
	}
}

// A last segment that is set aside may have held acknowledged records, so the log continues beyond its reach. Here
// neither an index nor the recovery point tells of them. (A5)
func TestLastSegmentSetAside(t *testing.T) {
	d, killed := newDisk(t), disk{t: t}
	d.engine(func(e *stream.Engine) { d.produce(e, "a b") })
	sealed := d.read(firstSegment)
	d.engine(func(e *stream.Engine) {
		d.produce(e, "c")
		killed.Sim = d.Crash()
	})
	// As if c had begun a segment, whose file has then been replaced by one with other offsets.
	killed.write(firstSegment, sealed)
	killed.write(path.Join(path.Dir(firstSegment), offsetName(2, extLog)), segment(9, "p q"))

	killed.repair()
	killed.engine(func(e *stream.Engine) { killed.produce(e, "x") })
	killed.want("t", fmt.Sprintf("0:a 1:b %d:x", int64(2+maxSpan)))
}

// A store without its manifest keeps settings, log starts and committed offsets. It may have lost a reader, so finished
// records stay from then on.
func TestLostManifest(t *testing.T) {
	d, ctx := withLogs(t, "a b c"), t.Context()
	config := map[string]string{"segment.bytes": "4096"}
	d.engine(func(e *stream.Engine) {
		kit.Check(t, errors.Join(e.Admin().AlterTopic(ctx, "t", config),
			e.Admin().AlterTopic(ctx, "t", map[string]string{"runnel.delete.finished": "true"}),
			e.Admin().DeleteRecords(ctx, map[stream.TopicPartition]int64{t0: 1}),
			e.Admin().SetOffsets(ctx, "g", stream.Offsets{t0: {Offset: 2}})))
	})
	for _, i := range kit.Must(d.List("data/meta"))(t) {
		if strings.HasPrefix(i.Name, "MANIFEST") {
			kit.Check(t, d.Remove("data/meta/"+i.Name))
		}
	}
	d.repair()
	d.want("t", "1:b 2:c")
	config["runnel.delete.finished"] = "suspended"
	d.engine(func(e *stream.Engine) {
		kit.Must(e.Admin().EnsureTopic(ctx, "t", stream.TopicConfig{DeleteFinished: true}))(t)
		kit.Eq(t, "settings", kit.Must(internals.Broker(e).Catalog.Topic("t"))(t).Config(), config)
		c := kit.Must(e.NewConsumer(ctx, stream.ConsumerConfig{Group: "g"}))(t)
		kit.Eq(t, "offset", kit.Must(c.Committed(ctx, t0))(t)[t0].Offset, 2)
	})
}

// Repair leaves a newer format and an unfinished backup alone.
func TestForeignStates(t *testing.T) {
	for _, text := range []string{"runnel 4\n", "runnel unfinished copy\n", "runnel switching to backup.new\n"} {
		d := newDisk(t)
		d.write("data/RUNNEL", []byte(text))
		ops := d.Ops()
		if _, err := d.tryRepair(d); err == nil || d.Ops() != ops {
			t.Errorf("%q: %d writes, error %v", text, d.Ops()-ops, err)
		}
	}
}

// A file named RUNNEL does not make a data directory: where names ignore case, it may be the program. A damaged one in
// a data directory is kept.
func TestForeignRunnelFile(t *testing.T) {
	foreign, d, text := newDisk(t), withLogs(t, "a"), []byte("\x7fELF")
	foreign.write("data/RUNNEL", text)
	ops := foreign.Ops()
	if _, err := foreign.tryRepair(foreign); err == nil || foreign.Ops() != ops {
		t.Errorf("%d writes, error %v", foreign.Ops()-ops, err)
	}
	d.write("data/RUNNEL", text)
	d.repair()
	kit.Eq(t, "the old file", d.read("data/repair/1/old/RUNNEL"), text)
}

// otherDisk has topics/ on a file system of its own.
type otherDisk struct{ vfs.FS }

func (o otherDisk) Rename(from, to string) error {
	if strings.HasPrefix(from, "data/topics") != strings.HasPrefix(to, "data/topics") {
		return syscall.EXDEV
	}
	return o.FS.Rename(from, to)
}

// A renamed partition and a renamed segment are put back, also if topics/ is on another disk.
func TestRenamed(t *testing.T) {
	for from, suffix := range map[string]string{path.Dir(firstSegment): ".bak", firstSegment: ".cleaned"} {
		d := withLogs(t, "a b")
		kit.Check(t, d.Rename(from, from+suffix))
		kit.Must(d.tryRepair(otherDisk{d}))(t)
		d.want("t", "0:a 1:b")
	}
}

// Segments under wrong names, and a lone batch with a wrong offset, cost no record. Foreign records stay out. (F7)
func TestMisnamedSegments(t *testing.T) {
	at := func(base int64) string { return "data/topics/t-0/" + offsetName(base, extLog) }
	whole, from := newDisk(t), source(t, "a b")
	from.write("k/t-0/"+offsetName(2, extLog), segment(2, "c d"))
	from.write("k/t-0/"+offsetName(4, extLog), segment(4, "e"))
	kit.Check(t, whole.tryImport(from, "k"))
	d, lone := disk{whole.Crash(), t}, whole.read(at(4))
	lone[5] ^= 1
	d.write(at(0), whole.read(at(2)))
	d.write(at(2), whole.read(at(0)))
	d.write(at(4), lone)
	d.repair()
	d.want("t", "0:a 1:b 2:c 3:d 4:e")

	other := newDisk(t)
	other.engine(func(e *stream.Engine) { other.produce(e, "x y") })
	kit.Check(t, whole.Remove(at(0)))
	whole.write(at(2), other.read(at(0)))
	whole.repair()
	whole.want("t", "4:e")
}

// Damaged batches are reported once, before the rest of their log is read.
func TestFindingsComeEarly(t *testing.T) {
	d := withLogs(t, "a b c d")
	d.zero(firstSegment, 1)
	var read int64
	var reported []int64
	kit.Must(Check(t.Context(), Options{
		FS: d, Dir: "data", Progress: func(n int64) { read += n },
		Report: func(Finding) { reported = append(reported, read) },
	}))(t)
	kit.Eq(t, "bytes read at each finding", reported, []int64{read / 2})
}

// After a crash, a wrong entry that recovery would keep in the active segment's index is found and repaired. (F7)
func TestActiveIndexAfterACrash(t *testing.T) {
	live, d := newDisk(t), disk{t: t}
	live.engine(func(e *stream.Engine) {
		config := stream.TopicConfig{Config: map[string]string{"index.interval.bytes": "1"}}
		kit.Check(t, e.Admin().CreateTopic(t.Context(), "t", config))
		live.produce(e, "a b c")
	})
	live.engine(func(e *stream.Engine) { live.produce(e, "d"); d.Sim = live.Crash() })
	name := strings.TrimSuffix(firstSegment, extLog) + extIndex
	data := d.read(name)
	data[7] ^= 1
	d.write(name, data)
	kit.Eq(t, "actions", d.repair().Actions, 1)
	d.want("t", "0:a 1:b 2:c 3:d")
}

// A page that the disk cannot read costs only its own batches. (F3)
func TestUnreadablePage(t *testing.T) {
	d := withLogs(t, strings.Repeat("a ", 60)+"b") // the last begins in the second page
	d.Inject(func(op vfs.Op) error {
		if op.Kind >= vfs.OpRead && op.Name == firstSegment && op.Off < 4096 {
			return syscall.EIO
		}
		return nil
	})
	d.repair()
	d.Inject(nil)
	d.want("t", "60:b")
}

// A flipped bit outside a batch's checksum is found, and costs no record. (A8)
func TestHeaderRestored(t *testing.T) {
	whole, r := withLogs(t, "a b c"), kit.Rand(t)
	for _, i := range r.Perm(3 * 17)[:kit.Size(3, 3*17)] {
		d := disk{whole.Crash(), t}
		data := d.read(firstSegment)
		data[i/17*len(data)/3+i%17] ^= 1 << r.IntN(8)
		d.write(firstSegment, data)
		kit.Eq(t, fmt.Sprint("damage at ", i), d.repair().Damage, 1)
		d.want("t", "0:a 1:b 2:c")
	}
}

// Without a store, a leader epoch that damage has raised looks right. One repair is still enough, whichever later batch is lost.
func TestRaisedLeaderEpochBeforeAHole(t *testing.T) {
	const batches = 5
	for lost := 1; lost < batches; lost++ {
		d := withLogs(t, "a") // the store knows nothing of the later batches
		data := segment(0, "a b c d e")
		batch.Batch(data).SetOffset(0, 1000)
		data[(lost+1)*len(data)/batches-2] ^= 1
		d.write(firstSegment, data)
		d.repair()
		kit.Eq(t, fmt.Sprint("damage after the repair of batch ", lost), d.repair().Damage, 0)
	}
}

// Whatever a segment holds, dump does not panic and a repair leaves no damage. (F16)
func FuzzSegment(f *testing.F) {
	f.Add(segment(0, "a0 - a0! x"))
	f.Fuzz(func(t *testing.T, data []byte) {
		d := withLogs(t, "a b c d")
		for _, ext := range []string{extLog, extIndex, extTimeIndex, extTxnIndex, extSnapshot} {
			d.write(strings.TrimSuffix(firstSegment, extLog)+ext, data)
		}
		dumper := Dumper{FS: d, Entry: func(Entry) error { return nil }}
		kit.Must(dumper.Dump(t.Context(), path.Dir(firstSegment), nil))(t)
		d.repair()
		kit.Eq(t, "damage after the repair", d.repair().Damage, 0)
	})
}
