package producer_test

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// No method appends a record unless its sequence exceeds the named producer's last one in the partition, even after a
// reopen. Gaps are allowed (C1).
func TestNamedProducerAppendsEachSequenceOnce(t *testing.T) {
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		eng := g.Open()
		rig.Create(t, eng, "a", 2)
		name := stream.ProducerConfig{Name: "n", Partitioner: stream.ManualPartitioner()}
		p := rig.NewProducer(t, eng, name)
		kit.Eq(t, "last of none", rig.LastSequence(t, p, rig.TP("a", 0)), 0)
		_, err := p.LastSequence(t.Context(), rig.TP("a", 2))
		kit.Is(t, err, stream.ErrUnknownTopic)
		end := int64(0)
		for _, s := range []int64{1, 2, 5, 100} { // with gaps
			for _, produce := range rig.Verbs {
				rec := kit.Must(produce(p, t.Context(), &stream.Record{Topic: "a", Sequence: s}))(t)
				if duplicate := rig.EndOf(t, eng, rig.TP("a", 0)) == end; rec.Duplicate != duplicate {
					t.Fatalf("sequence %d: %+v, end %d, was %d", s, rec, rig.EndOf(t, eng, rig.TP("a", 0)), end)
				}
				if !rec.Duplicate {
					kit.Eq(t, "offset", rec.Offset, end)
					end++
				}
			}
			kit.Eq(t, "last", rig.LastSequence(t, p, rig.TP("a", 0)), s)
		}
		kit.Eq(t, "end", end, 4)
		// Records without a sequence are always appended and do not change the last sequence.
		kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a"}))(t)
		kit.Eq(t, "last", rig.LastSequence(t, p, rig.TP("a", 0)), 100)
		// Each partition has its own sequence.
		kit.Eq(t, "last of the other partition", rig.LastSequence(t, p, rig.TP("a", 1)), 0)
		kit.Eq(t, "other partition",
			kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a", Partition: 1, Sequence: 3}))(t).Duplicate, false)

		for range 3 {
			eng = g.Reopen()
			p = rig.NewProducer(t, eng, name)
			kit.Eq(t, "last after reopening", []int64{rig.LastSequence(t, p, rig.TP("a", 0)), rig.LastSequence(t, p, rig.TP("a", 1))},
				[]int64{100, 3})
			rec := kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a", Sequence: 100}))(t)
			kit.Eq(t, "receipt of a duplicate", []any{rec.Duplicate, rec.Offset}, []any{true, -1})
		}
		kit.Eq(t, "end", rig.EndOf(t, eng, rig.TP("a", 0)), 5)
		other := rig.NewProducer(t, eng, stream.ProducerConfig{Name: "m", Partitioner: stream.ManualPartitioner()})
		kit.Eq(t, "last of another name", rig.LastSequence(t, other, rig.TP("a", 0)), 0)
		kit.Eq(t, "another name",
			kit.Must(other.ProduceSync(t.Context(), &stream.Record{Topic: "a", Sequence: 1}))(t).Duplicate, false)
	})
}

func TestNamedProducerFindsDuplicatesWithinOneCall(t *testing.T) {
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		eng := g.Open()
		rig.Create(t, eng, "a", 1)
		p := rig.NewProducer(t, eng, stream.ProducerConfig{Name: "n", BatchSize: 200})
		var rs []stream.Record
		for _, s := range []int64{1, 1, 3, 1, 0, 3, 4, 0, 4, 10, 4, 11} {
			rs = append(rs, stream.Record{Topic: "a", Sequence: s, Value: []byte(strconv.FormatInt(s, 10))})
		}
		out := kit.Must(p.ProduceAll(t.Context(), rs, nil))(t)
		var duplicates []bool
		for _, r := range out {
			duplicates = append(duplicates, r.Receipt.Duplicate)
		}
		kit.Eq(t, "duplicates", duplicates, []bool{
			false, true, false, true, false, true, false, false, true, false, true, false,
		})
		kit.Eq(t, "records", rig.Values(rig.ReadAll(t, eng, rig.TP("a", 0))), []string{"1", "3", "0", "4", "0", "10", "11"})
	})
}

// Duplicate means that the record is in the partition. If the first of two equal records fails, the second is absent
// too.
func TestDuplicateOfARecordThatFailedIsNoDuplicate(t *testing.T) {
	rig.OnSim(t, func(t *testing.T, g *rig.Dir) {
		eng := g.Open(func(o *stream.Options) { o.MinFree = 64 << 20 })
		rig.Create(t, eng, "a", 1)
		p := rig.NewProducer(t, eng, stream.ProducerConfig{Name: "n"})
		g.Sim.SetFree(32 << 20)
		rs := []stream.Record{{Topic: "a", Sequence: 1}, {Topic: "a", Sequence: 1}}
		out, err := p.ProduceAll(t.Context(), rs, nil)
		kit.Is(t, err, stream.ErrDiskFull)
		for i, r := range out {
			if !errors.Is(r.Err, stream.ErrDiskFull) {
				t.Errorf("record %d: %+v", i, r)
			}
		}
		g.Sim.SetFree(-1)
		kit.Eq(t, "end", rig.EndOf(t, eng, rig.TP("a", 0)), 0)
		out = kit.Must(p.ProduceAll(t.Context(), rs, out))(t)
		kit.Eq(t, "offset", out[0].Receipt.Offset, 0)
	})
}

// An AcksSynced receipt guarantees survival of a power cut, even for a duplicate of an unsynced record.
func TestDuplicateWaitsForTheDurabilityThatItAsksFor(t *testing.T) {
	for _, together := range []bool{false, true} {
		t.Run(strconv.FormatBool(together), func(t *testing.T) {
			rig.OnSim(t, func(t *testing.T, g *rig.Dir) {
				eng := g.Open(func(o *stream.Options) { o.SyncInterval = rig.Forever })
				rig.Create(t, eng, "a", 1)
				p := rig.NewProducer(t, eng, stream.ProducerConfig{Name: "n"})
				kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a", Sequence: 1}))(t)
				rs := []stream.Record{
					{Topic: "a", Sequence: 2, Acks: stream.AcksWritten}, {Topic: "a", Sequence: 2, Acks: stream.AcksSynced},
				}
				if together {
					kit.Eq(t, "duplicate", kit.Must(p.ProduceAll(t.Context(), rs, nil))(t)[1].Receipt.Duplicate, true)
				} else {
					kit.Must(p.ProduceSync(t.Context(), &rs[0]))(t)
					kit.Eq(t, "duplicate", kit.Must(p.ProduceSync(t.Context(), &rs[1]))(t).Duplicate, true)
				}
				durable := rig.NewConsumer(t, eng, stream.ConsumerConfig{
					Topics: []string{"a"}, Reset: stream.ResetEarliest, Visibility: stream.Durable,
				})
				kit.Eq(t, "durable records", len(rig.Poll(t, durable, 9)), 2)
			})
		})
	}
}

// A second instance of a named producer fences the first immediately and permanently. The first can append nothing more
// (C2).
func TestSecondInstanceFencesTheFirst(t *testing.T) {
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		eng := g.Open()
		rig.Create(t, eng, "a", 1)
		conf := stream.ProducerConfig{Name: "n"}
		first := rig.NewProducer(t, eng, conf)
		kit.Must(first.ProduceSync(t.Context(), &stream.Record{Topic: "a", Sequence: 1}))(t)
		bystander := rig.NewProducer(t, eng, stream.ProducerConfig{Name: "m"})
		second := rig.NewProducer(t, eng, conf)
		for name, produce := range rig.Verbs {
			for _, sequence := range []int64{0, 1, 2} {
				rec, err := produce(first, t.Context(), &stream.Record{Topic: "a", Sequence: sequence})
				if !errors.Is(err, stream.ErrFenced) && !(rec.Duplicate && sequence == 1) {
					t.Errorf("%s of sequence %d: %+v, %v", name, sequence, rec, err)
				}
				if err != nil && (!stream.IsFatal(err) || stream.IsRetriable(err)) {
					t.Errorf("%v is fatal: %v, retriable: %v", err, stream.IsFatal(err), stream.IsRetriable(err))
				}
			}
		}
		_, err := first.LastSequence(t.Context(), rig.TP("a", 0))
		kit.Is(t, err, stream.ErrFenced)
		kit.Eq(t, "end", rig.EndOf(t, eng, rig.TP("a", 0)), 1)
		kit.Eq(t, "last", rig.LastSequence(t, second, rig.TP("a", 0)), 1)
		kit.Eq(t, "offset",
			kit.Must(second.ProduceSync(t.Context(), &stream.Record{Topic: "a", Sequence: 2}))(t).Offset, 1)
		_, err = first.ProduceSync(t.Context(), &stream.Record{Topic: "a", Sequence: 9})
		kit.Is(t, err, stream.ErrFenced)
		kit.Must(bystander.ProduceSync(t.Context(), &stream.Record{Topic: "a", Sequence: 1}))(t)
		kit.Check(t, first.Close(t.Context()))
		kit.Must(second.ProduceSync(t.Context(), &stream.Record{Topic: "a", Sequence: 3}))(t)
	})
}

func TestSequencesAreForNamedProducers(t *testing.T) {
	eng := streamtest.New(t)
	rig.Create(t, eng, "a", 1)
	p := rig.NewProducer(t, eng, stream.ProducerConfig{})
	_, err := p.LastSequence(t.Context(), rig.TP("a", 0))
	kit.Is(t, err, stream.ErrUnsupported)
	_, err = p.ProduceSync(t.Context(), &stream.Record{Topic: "a", Sequence: 1})
	kit.Is(t, err, stream.ErrInvalidRecord)
	kit.Eq(t, "end", rig.EndOf(t, eng, rig.TP("a", 0)), 0)
}

// A runnel.seq header on a forwarded record is not mistaken for this producer's sequence.
func TestForwardedSequenceHeaderIsNotTheProducersOwn(t *testing.T) {
	forwarded := []stream.Header{{Key: "runnel.seq", Value: binary.BigEndian.AppendUint64(nil, 1000)}}
	for name, own := range map[string]int64{"with a sequence": 7, "without": 0} {
		t.Run(name, func(t *testing.T) {
			rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
				eng := g.Open()
				rig.Create(t, eng, "a", 1)
				p := rig.NewProducer(t, eng, stream.ProducerConfig{Name: "n"})
				kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a", Sequence: own, Headers: forwarded}))(t)
				kit.Eq(t, "last", rig.LastSequence(t, p, rig.TP("a", 0)), own)
				eng = g.Reopen()
				p = rig.NewProducer(t, eng, stream.ProducerConfig{Name: "n"})
				kit.Eq(t, "last after reopening", rig.LastSequence(t, p, rig.TP("a", 0)), own)
			})
		})
	}
}

// After a crash the source resends unconfirmed records, and each record is in the log once (C1).
func TestNamedProducerAfterCrashOfTheProcess(t *testing.T) {
	rig.OnSim(t, func(t *testing.T, g *rig.Dir) {
		eng := g.Open()
		rig.Create(t, eng, "a", 1)
		p := rig.NewProducer(t, eng, stream.ProducerConfig{Name: "n", Acks: stream.AcksWritten})
		for i := range 50 {
			kit.Must(p.ProduceSync(t.Context(), &stream.Record{
				Topic: "a", Sequence: int64(i + 1), Value: []byte(strconv.Itoa(i)),
			}))(t)
		}
		crashed := g.Sim.Crash()
		o := *internals.OnFS(crashed, stream.Options{MinFree: -1})
		after := kit.Must(stream.Open(g.Dir, &o))(t)
		defer func() { kit.Check(t, after.Close()) }()
		p = rig.NewProducer(t, after, stream.ProducerConfig{Name: "n"})
		kit.Eq(t, "last", rig.LastSequence(t, p, rig.TP("a", 0)), 50)
		for i := 40; i < 60; i++ {
			rec := kit.Must(p.ProduceSync(t.Context(), &stream.Record{
				Topic: "a", Sequence: int64(i + 1), Value: []byte(strconv.Itoa(i)),
			}))(t)
			kit.Eq(t, "duplicate", rec.Duplicate, i < 50)
		}
		kit.Eq(t, "records", rig.Values(rig.ReadAll(t, after, rig.TP("a", 0))), rig.Numbers(0, 60))
	})
}

// A named producer can resend a failed record. No later record has been written, so it is not mistaken for a duplicate
// and lost (C1).
func TestRecordBehindAFailedOneOfItsName(t *testing.T) {
	big := make([]byte, 600<<10) // more than is reserved
	sends := map[string]func(t *testing.T, p stream.Producer, rs []stream.Record) []error{
		"ProduceSync": func(t *testing.T, p stream.Producer, rs []stream.Record) (errs []error) {
			for i := range rs {
				_, err := p.ProduceSync(t.Context(), &rs[i])
				errs = append(errs, err)
			}
			return errs
		},
		"Produce": func(t *testing.T, p stream.Producer, rs []stream.Record) (errs []error) {
			for i := range rs {
				p.Produce(t.Context(), &rs[i], func(_ stream.Receipt, err error) { errs = append(errs, err) })
			}
			kit.Check(t, p.Flush(t.Context()))
			return errs
		},
		"ProduceAll": func(t *testing.T, p stream.Producer, rs []stream.Record) (errs []error) {
			out, _ := p.ProduceAll(t.Context(), rs, nil)
			for _, r := range out {
				errs = append(errs, r.Err)
			}
			return errs
		},
	}
	for name, send := range sends {
		t.Run(name, func(t *testing.T) {
			sim := vfs.NewSim(1)
			eng := kit.Must(stream.Open("/data", internals.OnFS(sim, stream.Options{MinFree: 64 << 20})))(t)
			defer eng.Close()
			rig.Create(t, eng, "a", 2)
			p := rig.NewProducer(t, eng, stream.ProducerConfig{Name: "n", Partitioner: stream.ManualPartitioner()})
			for n := range int32(2) {
				kit.Must(p.ProduceSync(t.Context(),
					&stream.Record{Topic: "a", Partition: n, Sequence: 1, Value: []byte("1")}))(t)
			}
			sim.SetFree(32 << 20)
			errs := send(t, p, []stream.Record{
				{Topic: "a", Sequence: 2, Value: big},
				{Topic: "a", Sequence: 3, Value: []byte("3")},
				{Topic: "a", Partition: 1, Sequence: 3, Value: []byte("other partition")},
			})
			for i, want := range []error{stream.ErrDiskFull, stream.ErrDiskFull, nil} {
				if !errors.Is(errs[i], want) {
					t.Fatalf("record %d: %v, want %v", i, errs[i], want)
				}
			}
			for _, err := range send(t, p, []stream.Record{{Topic: "a", Value: []byte("without")}}) {
				kit.Check(t, err)
			}
			// Sent again in order.
			sim.SetFree(-1)
			for _, err := range send(t, p, []stream.Record{
				{Topic: "a", Sequence: 2, Value: []byte("2")}, {Topic: "a", Sequence: 3, Value: []byte("3")},
			}) {
				kit.Check(t, err)
			}
			kit.Eq(t, "records", rig.Values(rig.ReadAll(t, eng, rig.TP("a", 0))), []string{"1", "without", "2", "3"})
			// Or abandoned, by calling LastSequence.
			sim.SetFree(32 << 20)
			errs = send(t, p, []stream.Record{{Topic: "a", Sequence: 4, Value: big}, {Topic: "a", Sequence: 5}})
			if errs[1] == nil {
				t.Fatal("5 was written behind 4 that was not")
			}
			sim.SetFree(-1)
			kit.Eq(t, "last", kit.Must(p.LastSequence(t.Context(), rig.TP("a", 0)))(t), 3)
			for _, err := range send(t, p, []stream.Record{{Topic: "a", Sequence: 5, Value: []byte("5")}}) {
				kit.Check(t, err)
			}
			// A record that can never be written leaves a gap.
			errs = send(t, p, []stream.Record{
				{Topic: "a", Sequence: 6, Value: make([]byte, 2<<20)}, {Topic: "a", Sequence: 7, Value: []byte("7")},
			})
			if !errors.Is(errs[0], stream.ErrRecordTooLarge) || errs[1] != nil {
				t.Fatal(errs)
			}
			kit.Eq(t, "records", rig.Values(rig.ReadAll(t, eng, rig.TP("a", 0))), []string{"1", "without", "2", "3", "5", "7"})
		})
	}
}

// failSyncs makes syncs of log files fail until the returned func is called.
func failSyncs(d *rig.SlowDisk) (heal func()) {
	d.Inject(func(op vfs.Op) error {
		if op.Kind == vfs.OpSync && strings.HasSuffix(op.Name, ".log") {
			return errors.New("disk")
		}
		return nil
	})
	return func() { d.Inject(nil) }
}

// Records lost in a partition failure are not duplicates when they are resent while a batch waits (C1).
func TestDuplicateOfALostSequence(t *testing.T) {
	rig.OnSlowDisk(t, 1, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
		p := rig.NewProducer(t, eng, stream.ProducerConfig{Name: "n", Retries: -1, MaxInFlight: 1})
		kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a"}))(t)
		a := newAnswers(t)
		release := d.Hang()
		defer release()
		for i := range 3 {
			p.Produce(t.Context(), &stream.Record{Topic: "a", Sequence: int64(i + 1), Value: []byte("v")}, a.promise(i+1))
		}
		synctest.Wait()
		p.Produce(t.Context(), &stream.Record{Topic: "a", Sequence: 4, Value: []byte("v")}, a.promise(4))
		synctest.Wait()
		fail := failSyncs(d)
		release()
		synctest.Wait()
		p.Produce(t.Context(), &stream.Record{Topic: "a", Sequence: 1, Value: []byte("v")}, a.promise(11))
		time.Sleep(time.Second)
		fail()
		time.Sleep(time.Minute)
		for len(a.list) > 0 {
			got := a.next()
			t.Log(got.n, got.rec.Offset, got.rec.Duplicate, got.err)
			if got.n == 11 && got.err == nil {
				kit.Eq(t, "log", len(rig.ReadAll(t, eng, rig.TP("a", 0))), 2)
			}
		}
		t.Log(rig.Values(rig.ReadAll(t, eng, rig.TP("a", 0))))
	})
}

// A named producer that runs out of epochs gets a new producer id. It keeps its sequences, and its older instance is
// fenced (C1, C2).
func TestNameWhoseEpochsAreUsedUp(t *testing.T) {
	g := &rig.Dir{T: t, FS: vfs.NewMemory(), Dir: "/data"}
	defer g.Close()
	eng := g.Open()
	rig.Create(t, eng, "a", 1)
	p := rig.NewProducer(t, eng, stream.ProducerConfig{Name: "n"})
	kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a", Sequence: 7, Value: []byte("7")}))(t)
	first := batches(t, eng, rig.TP("a", 0))[0]
	var epoch int16
	for n := 0; epoch < math.MaxInt16-1; n++ {
		_, id, e, err := internals.Broker(eng).Producers.OpenNamedProducer("n")
		kit.Check(t, err)
		kit.Eq(t, "producer id", id, first.ProducerID())
		epoch = e
	}
	last := rig.NewProducer(t, eng, stream.ProducerConfig{Name: "n"})
	kit.Must(last.ProduceSync(t.Context(), &stream.Record{Topic: "a", Sequence: 8, Value: []byte("8")}))(t)
	next := rig.NewProducer(t, eng, stream.ProducerConfig{Name: "n"})
	_, err := last.ProduceSync(t.Context(), &stream.Record{Topic: "a", Sequence: 9, Value: []byte("fenced")})
	kit.Is(t, err, stream.ErrFenced)
	for range 2 {
		kit.Eq(t, "last sequence", kit.Must(next.LastSequence(t.Context(), rig.TP("a", 0)))(t), 8)
		kit.Eq(t, "duplicate",
			kit.Must(next.ProduceSync(t.Context(), &stream.Record{Topic: "a", Sequence: 8}))(t).Duplicate, true)
		eng = g.Reopen()
		next = rig.NewProducer(t, eng, stream.ProducerConfig{Name: "n"})
	}
	kit.Must(next.ProduceSync(t.Context(), &stream.Record{Topic: "a", Sequence: 9, Value: []byte("9")}))(t)
	bs := batches(t, eng, rig.TP("a", 0))
	kit.Eq(t, "batches", len(bs), 3)
	kit.Eq(t, "epoch of the last instance", bs[1].ProducerEpoch(), math.MaxInt16)
	if bs[2].ProducerID() == first.ProducerID() || bs[2].ProducerEpoch() > 2 {
		t.Errorf("the next one has id %d, epoch %d; the first had id %d",
			bs[2].ProducerID(), bs[2].ProducerEpoch(), first.ProducerID())
	}
}

// A refusal is a way in which Produce refuses a record before it is buffered.
type refusal struct {
	name string
	ctx  context.Context
	size int // of the value
	want error
}

func refusals() []refusal {
	return []refusal{
		{"too large", context.Background(), 50_000, stream.ErrRecordTooLarge},
		{"full buffer", context.Background(), wholeValue, stream.ErrBufferFull},
	}
}

// onFullBuffer gives fn a producer in which a hung sync holds some memory, so a buffer-sized record does not fit.
func onFullBuffer(t *testing.T, name string, fn func(t *testing.T, eng *stream.Engine, p stream.Producer, release func())) {
	t.Helper()
	rig.OnSlowDisk(t, 1, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
		p := rig.NewProducer(t, eng, stream.ProducerConfig{
			Name: name, BufferMemory: smallBuffer, BatchSize: 1000, MaxBlock: -1, MaxInFlight: 1, MaxMessageBytes: 20_000,
		})
		kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a"}))(t)
		release := d.Hang()
		defer release()
		for range 4 { // one batch is in flight, one is open
			p.Produce(t.Context(), &stream.Record{Topic: "a", Value: make([]byte, 500)}, nil)
			time.Sleep(time.Millisecond)
		}
		fn(t, eng, p, release)
	})
}

// A record with a Sequence that the call itself refuses blocks later records, like any other failure. It is not a
// duplicate when resent (C1).
func TestRefusedSequenceHoldsBackThoseBehindIt(t *testing.T) {
	for _, how := range refusals() {
		if how.want == stream.ErrRecordTooLarge {
			continue // it can never be written, and is a gap
		}
		t.Run(how.name, func(t *testing.T) {
			onFullBuffer(t, "n", func(t *testing.T, eng *stream.Engine, p stream.Producer, release func()) {
				a := newAnswers(t)
				p.Produce(how.ctx, &stream.Record{Topic: "a", Sequence: 1, Value: make([]byte, how.size)}, a.promise(1))
				p.Produce(t.Context(), &stream.Record{Topic: "a", Sequence: 2, Value: []byte("2")}, a.promise(2))
				release()
				kit.Check(t, p.Flush(t.Context()))
				for i, got := range a.some(2) {
					kit.Is(t, got.err, how.want)
					kit.Eq(t, "order", got.n, i+1)
				}
				kit.Eq(t, "last", rig.LastSequence(t, p, rig.TP("a", 0)), 0)
				for s := range int64(2) {
					kit.Eq(t, "duplicate",
						kit.Must(p.ProduceSync(t.Context(),
							&stream.Record{Topic: "a", Sequence: s + 1, Value: fmt.Append(nil, s+1)}))(t).Duplicate, false)
				}
			})
		})
	}
}

// failSequence makes a record with a sequence fail in the topic "a", by a context that has ended.
func failSequence(t *testing.T, p stream.Producer, sequence int64) {
	t.Helper()
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	_, err := p.ProduceSync(ended, &stream.Record{Topic: "a", Sequence: sequence})
	kit.Is(t, err, context.Canceled)
}

// Resending a sequence unblocks later ones, but only up to the next one that has failed (C1).
func TestSequenceThatFailsBehindOneThatIsSentAgain(t *testing.T) {
	for _, linger := range []time.Duration{0, time.Second} {
		for name, produce := range rig.Verbs {
			t.Run(fmt.Sprint(name, linger), func(t *testing.T) {
				rig.OnSlowDisk(t, 1, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
					p := rig.NewProducer(t, eng, stream.ProducerConfig{Name: "n", Linger: linger})
					a := newAnswers(t)
					send := func(s int) {
						p.Produce(t.Context(), &stream.Record{Topic: "a", Sequence: int64(s), Value: fmt.Append(nil, s)}, a.promise(s))
					}
					failSequence(t, p, 1)
					send(2)
					kit.Is(t, a.next().err, context.Canceled)
					send(1)
					failSequence(t, p, 2)
					_, err := produce(p, t.Context(), &stream.Record{Topic: "a", Sequence: 3, Value: []byte("3")})
					kit.Check(t, p.Flush(t.Context()))
					kit.Check(t, a.next().err)
					kit.Is(t, err, context.Canceled)
					kit.Eq(t, "log", rig.Values(rig.ReadAll(t, eng, rig.TP("a", 0))), []string{"1"})
					kit.Must(produce(p, t.Context(), &stream.Record{Topic: "a", Sequence: 2, Value: []byte("2")}))(t)
					kit.Must(produce(p, t.Context(), &stream.Record{Topic: "a", Sequence: 3, Value: []byte("3")}))(t)
					kit.Eq(t, "log", rig.Values(rig.ReadAll(t, eng, rig.TP("a", 0))), rig.Numbers(1, 4))
				})
			})
		}
	}
}

// A record that was cancelled in its batch can be resent, though the next one was sent (C1).
func TestSequenceCancelledInItsBatch(t *testing.T) {
	rig.OnSlowDisk(t, 1, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
		p := rig.NewProducer(t, eng, stream.ProducerConfig{Name: "n", MaxInFlight: 1})
		kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a"}))(t)
		release := d.Hang()
		defer release()
		for range 2 { // one is in flight, and one keeps the next call from appending its record itself
			p.Produce(t.Context(), &stream.Record{Topic: "a"}, nil)
			synctest.Wait()
		}
		a := newAnswers(t)
		ctx, cancel := context.WithCancel(t.Context())
		go func() { a.promise(1)(p.ProduceSync(ctx, &stream.Record{Topic: "a", Sequence: 1, Value: []byte("1")})) }()
		synctest.Wait()
		p.Produce(t.Context(), &stream.Record{Topic: "a", Sequence: 2, Value: []byte("2")}, a.promise(2))
		cancel()
		for _, got := range a.some(2) {
			kit.Is(t, got.err, context.Canceled)
		}
		release()
		rec := kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a", Sequence: 1, Value: []byte("1")}))(t)
		kit.Eq(t, "duplicate", rec.Duplicate, false)
	})
}

// A repeat of an unwritten record is not a duplicate (C1).
func TestDuplicateOfASequenceThatFails(t *testing.T) {
	onFullDisk(t, func(t *testing.T, eng *stream.Engine, space func()) {
		p := rig.NewProducer(t, eng, stream.ProducerConfig{Name: "n", Retries: -1, DeliveryTimeout: 10 * time.Second})
		a := newAnswers(t)
		// Keep the partitionProducer busy with a record that has the sequence.
		p.Produce(t.Context(), &stream.Record{Topic: "a", Sequence: 1, Value: []byte("1")}, a.promise(1))
		time.Sleep(5 * time.Second)
		p.Produce(t.Context(), &stream.Record{Topic: "a", Sequence: 1, Value: []byte("1")}, a.promise(2))
		got := a.next()
		kit.Eq(t, "n", got.n, 1)
		kit.Is(t, got.err, stream.ErrTimeout)
		space()
		got = a.next()
		rs := rig.Values(rig.ReadAll(t, eng, rig.TP("a", 0)))
		if got.err == nil && len(rs) == 0 {
			t.Fatal("said to be there, and is not")
		}
	})
}

// If a partition loses a named producer's record, later records are blocked until it is resent, whether or not the loss
// was reported. The resent record is not a duplicate (C1).
func TestLostRecordOfANamedProducer(t *testing.T) {
	rig.InBubble(t, nil, func(t *testing.T, sim *vfs.Sim, eng *stream.Engine, seen *rig.States) {
		ctx := t.Context()
		rig.Create(t, eng, "a", 1)
		p := rig.NewProducer(t, eng, stream.ProducerConfig{Name: "n"})
		send := func(sequence int64, acks stream.Acks) (stream.Receipt, error) {
			return p.ProduceSync(ctx, &stream.Record{
				Topic: "a", Value: fmt.Append(nil, sequence), Sequence: sequence, Acks: acks,
			})
		}
		kit.Must(send(10, stream.AcksSynced))(t)
		for _, s := range []int64{20, 21, 30} { // with gaps
			kit.Must(send(s, stream.AcksWritten))(t)
		}
		rig.Failing(eng, sim, "topics/a-0", vfs.OpSync)
		errs := make(chan error, 1)
		p.Produce(ctx, &stream.Record{Topic: "a", Value: []byte("40"), Sequence: 40}, func(_ stream.Receipt, err error) {
			errs <- err
		})
		synctest.Wait()
		_, err := p.LastSequence(ctx, rig.TP("a", 0))
		kit.Is(t, err, stream.ErrPartitionFailed)
		sim.Inject(nil)
		time.Sleep(11 * time.Second)
		kit.Is(t, <-errs, stream.ErrOutcomeUnknown)
		_, err = send(50, stream.AcksSynced)
		kit.Is(t, err, stream.ErrPartitionFailed)
		for _, s := range []int64{20, 21, 30, 40, 50} {
			kit.Eq(t, "duplicate", kit.Must(send(s, stream.AcksSynced))(t).Duplicate, false)
		}
		var values []string
		for _, r := range rig.ReadAll(t, eng, rig.TP("a", 0)) {
			values = append(values, string(r.Value))
		}
		kit.Eq(t, "log", strings.Join(values, " "), "10 20 21 30 40 50")
	})
}

// A named producer gets an error for the gap if the partition loses records of an earlier instance. No record counts as
// a duplicate while the partition is failed (C1).
func TestLostRecordOfAnEarlierInstance(t *testing.T) {
	rig.InBubble(t, nil, func(t *testing.T, sim *vfs.Sim, eng *stream.Engine, seen *rig.States) {
		ctx := t.Context()
		rig.Create(t, eng, "a", 1)
		send := func(p stream.Producer, sequence int64) error {
			_, err := p.ProduceSync(ctx, &stream.Record{
				Topic: "a", Value: fmt.Append(nil, sequence), Sequence: sequence, Acks: stream.AcksWritten,
			})
			return err
		}
		earlier := rig.NewProducer(t, eng, stream.ProducerConfig{Name: "n"})
		for s := int64(1); s <= 5; s++ {
			kit.Check(t, send(earlier, s))
		}
		p := rig.NewProducer(t, eng, stream.ProducerConfig{Name: "n"})
		kit.Eq(t, "last", rig.LastSequence(t, p, rig.TP("a", 0)), 5)
		rig.Failing(eng, sim, "topics/a-0", vfs.OpSync)
		_, err := rig.NewProducer(t, eng, stream.ProducerConfig{}).ProduceSync(ctx, &stream.Record{Topic: "a"})
		kit.Is(t, err, stream.ErrPartitionFailed)
		kit.Is(t, send(p, 5), stream.ErrPartitionFailed)
		sim.Inject(nil)
		time.Sleep(11 * time.Second)
		kit.Is(t, send(p, 6), stream.ErrPartitionFailed)
		kit.Eq(t, "last", rig.LastSequence(t, p, rig.TP("a", 0)), 0)
		kit.Check(t, send(p, 1))
	})
}

// A record that fails because its topic or its partition is missing is not overtaken once they exist. After a restart it would be
// dropped as a duplicate. Sending it again or LastSequence lets the later ones pass (C1).
func TestNoSequenceOvertakesOneWithoutAPartition(t *testing.T) {
	for name, partitioner := range map[string]stream.Partitioner{"by key": nil, "manual": stream.ManualPartitioner()} {
		for _, produce := range rig.Verbs {
			eng := rig.OpenMemory(t)
			p := rig.NewProducer(t, eng, stream.ProducerConfig{Name: "n", Partitioner: partitioner})
			send := func(topic string, partition int32, sequence int64) error {
				_, err := produce(p, t.Context(), &stream.Record{Topic: topic, Partition: partition, Sequence: sequence})
				return err
			}
			for _, topic := range []string{"resent", "given-up"} {
				kit.Is(t, send(topic, 0, 1), stream.ErrUnknownTopic)
				rig.Create(t, eng, topic, 1)
				kit.Is(t, send(topic, 0, 2), stream.ErrUnknownTopic)
			}
			kit.Check(t, send("resent", 0, 1))
			kit.Is(t, send("resent", 0, 3), stream.ErrUnknownTopic)
			kit.Check(t, send("resent", 0, 2))
			kit.Check(t, send("resent", 0, 3))
			kit.Eq(t, name+": records", rig.EndOf(t, eng, rig.TP("resent", 0)), 3)

			kit.Eq(t, name+": last", rig.LastSequence(t, p, rig.TP("given-up", 0)), 0)
			kit.Check(t, send("given-up", 0, 3))

			if partitioner != nil {
				kit.Is(t, send("resent", 1, 4), stream.ErrUnknownTopic)
				kit.Check(t, send("resent", 0, 5)) // another partition is not held up
				kit.Check(t, eng.Admin().AddPartitions(t.Context(), "resent", 2))
				kit.Is(t, send("resent", 1, 6), stream.ErrUnknownTopic)
				kit.Check(t, send("resent", 1, 4))
				kit.Check(t, send("resent", 1, 6))
			}
		}
	}
}

// A record that has failed behind another, and then proves too large, blocks no later one (C1).
func TestMissedRecordThatCannotBeWrittenBlocksNothing(t *testing.T) {
	for _, produce := range rig.Verbs {
		eng := rig.OpenMemory(t)
		p := rig.NewProducer(t, eng, stream.ProducerConfig{Name: "n"})
		send := func(sequence int64, size int) error {
			_, err := produce(p, t.Context(), &stream.Record{Topic: "a", Value: make([]byte, size), Sequence: sequence})
			return err
		}
		kit.Is(t, send(1, 1), stream.ErrUnknownTopic)
		rig.Create(t, eng, "a", 1)
		kit.Is(t, send(2, 2<<20), stream.ErrUnknownTopic)
		kit.Check(t, send(1, 1))
		kit.Is(t, send(2, 2<<20), stream.ErrRecordTooLarge)
		kit.Check(t, send(3, 1))
	}
}
