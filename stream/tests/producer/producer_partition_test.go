package producer_test

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// A batch is sent exactly Linger after its first record. Later records do not extend the wait.
func TestLingerIsCountedFromTheFirstRecordOfABatch(t *testing.T) {
	for _, linger := range []time.Duration{time.Millisecond, 20 * time.Millisecond, 7 * time.Second, time.Hour} {
		rig.OnSlowDisk(t, 1, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
			p := rig.NewProducer(t, eng, stream.ProducerConfig{Linger: linger, DeliveryTimeout: 2*linger + time.Minute})
			kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a"}))(t)
			a := newAnswers(t)
			for i := range 4 {
				p.Produce(t.Context(), &stream.Record{Topic: "a"}, a.promise(i))
				time.Sleep(linger / 5)
			}
			synctest.Wait()
			a.none("before Linger has passed")
			kit.Eq(t, "end", rig.EndOf(t, eng, rig.TP("a", 0)), 1)
			for i, got := range a.some(4) {
				kit.Check(t, got.err)
				kit.Eq(t, "order", got.n, i)
				kit.Eq(t, "offset", got.rec.Offset, int64(1+i))
				kit.Eq(t, "answered after", got.at, linger)
			}
			// The next batch has its own deadline.
			time.Sleep(3 * linger)
			a = newAnswers(t)
			p.Produce(t.Context(), &stream.Record{Topic: "a"}, a.promise(0))
			kit.Eq(t, "answered after", a.next().at, linger)
		})
	}
}

// Linger alone makes no record fail, however long it is.
func TestLingerAboveTheDefaultDeliveryTimeout(t *testing.T) {
	for _, linger := range []time.Duration{
		119 * time.Second, 120 * time.Second, 121 * time.Second, time.Hour, 1000 * time.Hour,
	} {
		rig.OnSlowDisk(t, 1, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
			p := rig.NewProducer(t, eng, stream.ProducerConfig{Linger: linger})
			a := newAnswers(t)
			p.Produce(t.Context(), &stream.Record{Topic: "a"}, a.promise(0))
			got := a.next()
			kit.Check(t, got.err)
			kit.Eq(t, "answered after", got.at, linger)
		})
	}
}

// Flush, ProduceSync, ProduceAll and Close send immediately, including the partition's lingering records.
func TestLingeringBatchGoesWithAWaitingCaller(t *testing.T) {
	for name, hurry := range map[string]func(p stream.Producer, ctx context.Context) error{
		"Flush": func(p stream.Producer, ctx context.Context) error { return p.Flush(ctx) },
		"Close": func(p stream.Producer, ctx context.Context) error { return p.Close(ctx) },
		"ProduceSync": func(p stream.Producer, ctx context.Context) error {
			rec, err := p.ProduceSync(ctx, &stream.Record{Topic: "a"})
			if err == nil && rec.Offset != 10 {
				err = fmt.Errorf("offset %d", rec.Offset)
			}
			return err
		},
		"ProduceAll": func(p stream.Producer, ctx context.Context) error {
			out, err := p.ProduceAll(ctx, []stream.Record{{Topic: "a"}}, nil)
			if err == nil && out[0].Receipt.Offset != 10 {
				err = fmt.Errorf("offset %d", out[0].Receipt.Offset)
			}
			return err
		},
	} {
		t.Run(name, func(t *testing.T) {
			rig.OnSlowDisk(t, 1, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
				p := rig.NewProducer(t, eng, stream.ProducerConfig{Linger: time.Hour})
				a := newAnswers(t)
				for i := range 10 {
					p.Produce(t.Context(), &stream.Record{Topic: "a"}, a.promise(i))
				}
				time.Sleep(time.Minute)
				a.none("lingering")
				kit.Check(t, hurry(p, t.Context()))
				kit.Eq(t, "waited", time.Since(a.begin), time.Minute)
				for i, got := range a.some(10) {
					kit.Check(t, got.err)
					kit.Eq(t, "order", got.n, i)
					kit.Eq(t, "answered after", got.at, time.Minute)
				}
			})
		})
	}
}

// A full batch is sent immediately. Records that do not fit keep lingering.
func TestFullBatchDoesNotLinger(t *testing.T) {
	rig.OnSlowDisk(t, 1, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
		p := rig.NewProducer(t, eng, stream.ProducerConfig{Linger: time.Hour, BatchSize: 1000, DeliveryTimeout: 2 * time.Hour})
		a := newAnswers(t)
		const n = 25
		for i := range n {
			p.Produce(t.Context(), &stream.Record{Topic: "a", Value: make([]byte, 90)}, a.promise(i)) // about 100 bytes each
		}
		synctest.Wait()
		went := len(a.list)
		if went < 16 || went >= n {
			t.Fatalf("%d of %d records went at once", went, n)
		}
		for i, got := range a.some(n) {
			kit.Check(t, got.err)
			kit.Eq(t, "order", got.n, i)
			want := time.Duration(0)
			if i >= went {
				want = time.Hour
			}
			kit.Eq(t, "answered after", got.at, want)
		}
	})
}

// A record larger than a batch gets its own batch. It is sent immediately, along with earlier lingering records.
func TestRecordLargerThanABatchDoesNotLinger(t *testing.T) {
	for _, size := range []int{950, 999, 1000, 1001, 5000, 100_000} {
		t.Run(strconv.Itoa(size), func(t *testing.T) {
			rig.OnSlowDisk(t, 1, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
				p := rig.NewProducer(t, eng, stream.ProducerConfig{Linger: time.Hour, BatchSize: 1000, DeliveryTimeout: 2 * time.Hour})
				a := newAnswers(t)
				p.Produce(t.Context(), &stream.Record{Topic: "a"}, a.promise(0))
				p.Produce(t.Context(), &stream.Record{Topic: "a", Value: make([]byte, size)}, a.promise(1))
				for i, got := range a.some(2) {
					kit.Check(t, got.err)
					kit.Eq(t, "order", got.n, i)
					kit.Eq(t, fmt.Sprintf("record %d, %d bytes, answered after", i, size), got.at, 0)
				}
			})
		})
	}
}

// A lingering record outlives the deadline of its Produce, and is sent on time.
func TestDeadlineOfALingeringRecord(t *testing.T) {
	rig.OnSlowDisk(t, 1, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
		p := rig.NewProducer(t, eng, stream.ProducerConfig{Linger: time.Hour})
		a := newAnswers(t)
		ctx, cancel := context.WithTimeout(t.Context(), 17*time.Second)
		defer cancel()
		p.Produce(ctx, &stream.Record{Topic: "a"}, a.promise(0))
		got := a.next()
		kit.Check(t, got.err)
		kit.Eq(t, "answered after", got.at, time.Hour)
		kit.Eq(t, "end", rig.EndOf(t, eng, rig.TP("a", 0)), 1)
	})
}

// fillDisk makes log files fail to grow with a disk-full error, until the returned function is called.
func fillDisk(sim *vfs.Sim) (space func()) {
	sim.Inject(func(op vfs.Op) error {
		if op.Kind == vfs.OpReserve && strings.HasSuffix(op.Name, ".log") ||
			op.Kind == vfs.OpCreate && strings.Contains(op.Name, "topics/") {
			return vfs.ErrNoSpace
		}
		return nil
	})
	return func() { sim.Inject(nil) }
}

// While the in-flight window is full, records accumulate in one batch (F14).
func TestRecordsGatherAfterTheWindow(t *testing.T) {
	rig.OnSlowDisk(t, 1, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
		p := rig.NewProducer(t, eng, stream.ProducerConfig{MaxInFlight: 1, BufferMemory: 20 << 14, MaxBlock: -1})
		kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a"}))(t)
		release := d.Hang()
		defer release()
		a := newAnswers(t)
		for i := range 100 {
			p.Produce(t.Context(), &stream.Record{Topic: "a"}, a.promise(i))
			synctest.Wait()
		}
		release()
		kit.Check(t, p.Flush(t.Context()))
		for _, got := range a.some(100) {
			kit.Check(t, got.err)
		}
		kit.Eq(t, "batches", p.(interface{ Metrics() stream.ProducerMetrics }).Metrics().Batches, 3)
	})
}

// Batches that wait for the in-flight window are sent when another caller's sync opens it (F1).
func TestBatchesBehindAWindowThatOpensUnseen(t *testing.T) {
	rig.OnSlowDisk(t, 5, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
		p := rig.NewProducer(t, eng, stream.ProducerConfig{
			MaxInFlight: 1, DeliveryTimeout: 10 * time.Second, Partitioner: stream.ManualPartitioner(),
		})
		for n := range int32(5) {
			kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a", Partition: n}))(t)
		}
		release := d.Hang()
		defer release()
		other := newAnswers(t)
		for n := range int32(4) {
			p.Produce(t.Context(), &stream.Record{Topic: "a", Partition: n}, other.promise(0))
			synctest.Wait()
		}
		a := newAnswers(t)
		p.Produce(t.Context(), &stream.Record{Topic: "a", Partition: 4, Value: []byte("1")}, a.promise(1))
		time.Sleep(5 * time.Second)
		p.Produce(t.Context(), &stream.Record{Topic: "a", Partition: 4, Value: []byte("2")}, a.promise(2))
		time.Sleep(6 * time.Second)
		got := a.next()
		kit.Is(t, got.err, stream.ErrOutcomeUnknown)
		release() // at 11 s
		got = a.next()
		kit.Eq(t, "answered after", got.at, 11*time.Second)
		kit.Check(t, got.err)
	})
}

type hangCreate struct {
	*vfs.Sim
	wait atomic.Pointer[chan struct{}]
}

func (d *hangCreate) Create(name string, limit int64) (vfs.File, error) {
	if w := d.wait.Load(); w != nil && strings.HasSuffix(name, ".log") {
		<-*w
	}
	return d.Sim.Create(name, limit)
}

// Full batches that a sender leaves for its next turn do not linger (F1).
func TestFullBatchesThatASenderLeavesDoNotLinger(t *testing.T) {
	onFullDisk(t, func(t *testing.T, eng *stream.Engine, space func()) {
		p := rig.NewProducer(t, eng, stream.ProducerConfig{
			Retries: -1, BatchSize: 200, Linger: time.Hour, DeliveryTimeout: 2 * time.Hour, Acks: stream.AcksWritten,
		})
		a := newAnswers(t)
		for i := range 201 {
			p.Produce(t.Context(), &stream.Record{Topic: "a", Value: make([]byte, 100)}, a.promise(i))
		}
		time.Sleep(2 * time.Second)
		space()
		for i, got := range a.some(200) {
			kit.Check(t, got.err)
			if got.at > 4*time.Second {
				t.Fatalf("answer %d of a full batch after %v", i, got.at)
			}
		}
	})
}

// With BatchSize 1 every record is a batch, which is full and does not linger (F1).
func TestBatchOfOneRecordIsFull(t *testing.T) {
	rig.OnSlowDisk(t, 1, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
		p := rig.NewProducer(t, eng, stream.ProducerConfig{BatchSize: 1, Linger: time.Minute})
		a := newAnswers(t)
		p.Produce(t.Context(), &stream.Record{Topic: "a"}, a.promise(0))
		kit.Eq(t, "after", a.next().at, 0)
	})
}

// The record of a waiting call fails as soon as its context ends, even while the in-flight window is full. The rest of its batch
// is written (F1).
func TestCancelledAfterTheWindow(t *testing.T) {
	rig.OnSlowDisk(t, 1, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
		p := rig.NewProducer(t, eng, stream.ProducerConfig{MaxInFlight: 1})
		kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a"}))(t)
		release := d.Hang()
		defer release()
		a := newAnswers(t)
		p.Produce(t.Context(), &stream.Record{Topic: "a"}, a.promise(0))
		synctest.Wait()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		p.Produce(ctx, &stream.Record{Topic: "a", Value: []byte("before")}, a.promise(1))
		_, err := p.ProduceSync(ctx, &stream.Record{Topic: "a", Value: []byte("cancelled")})
		kit.Is(t, err, context.DeadlineExceeded)
		kit.Eq(t, "unknown", errors.Is(err, stream.ErrOutcomeUnknown), false)
		p.Produce(ctx, &stream.Record{Topic: "a", Value: []byte("after")}, a.promise(2))
		release()
		for i, got := range a.some(3) {
			kit.Check(t, got.err)
			kit.Eq(t, "offset", got.rec.Offset, int64(i+1))
		}
		kit.Eq(t, "written", rig.Values(rig.ReadAll(t, eng, rig.TP("a", 0)))[2:], []string{"before", "after"})
	})
}
