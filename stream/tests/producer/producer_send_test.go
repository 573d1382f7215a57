package producer_test

import (
	"context"
	"errors"
	"fmt"
	"math"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// onFullDisk runs fn with partition a-0 on a full disk, with no allocated space left for a record.
func onFullDisk(t *testing.T, fn func(t *testing.T, eng *stream.Engine, space func())) {
	t.Helper()
	rig.OnSlowDisk(t, 1, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
		fn(t, eng, fillDisk(d.Sim))
	})
}

// With a full disk and unlimited retries, a record fails as not sent exactly at DeliveryTimeout. It is not sent later
// either.
func TestDeliveryTimeoutBehindAFullDisk(t *testing.T) {
	for _, linger := range []time.Duration{0, time.Second} {
		onFullDisk(t, func(t *testing.T, eng *stream.Engine, space func()) {
			p := rig.NewProducer(t, eng, stream.ProducerConfig{
				Retries: -1, DeliveryTimeout: 10 * time.Second, BatchSize: 200, Linger: linger,
			})
			a := newAnswers(t)
			value := make([]byte, 100) // one to a batch: a record that joins an older batch gets its deadline
			for i := range 20 {
				p.Produce(t.Context(), &stream.Record{Topic: "a", Value: value}, a.promise(i))
			}
			time.Sleep(3 * time.Second)
			for i := range 5 {
				p.Produce(t.Context(), &stream.Record{Topic: "a", Value: value}, a.promise(20+i))
			}
			for i, got := range a.some(25) {
				kit.Is(t, got.err, stream.ErrTimeout)
				kit.Eq(t, "unknown", errors.Is(got.err, stream.ErrOutcomeUnknown), false)
				kit.Eq(t, "retriable", stream.IsRetriable(got.err), true)
				want := 10 * time.Second
				if i >= 20 {
					want = 13 * time.Second
				}
				kit.Eq(t, fmt.Sprintf("answer %d, record %d, after", i, got.n), got.at, want)
			}
			space()
			kit.Check(t, p.Flush(t.Context()))
			time.Sleep(time.Minute)
			kit.Eq(t, "offset", kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a"}))(t).Offset, 0)
		})
	}
}

// If space is freed in time, all records are sent once and in order.
func TestRetriesSendEverythingInOrderWhenThereIsSpace(t *testing.T) {
	for _, name := range []string{"", "n"} {
		for _, inFlight := range []int{1, 2, 5} {
			onFullDisk(t, func(t *testing.T, eng *stream.Engine, space func()) {
				p := rig.NewProducer(t, eng, stream.ProducerConfig{Name: name, Retries: -1, BatchSize: 200, MaxInFlight: inFlight})
				a := newAnswers(t)
				send := func(i int) {
					r := stream.Record{Topic: "a", Value: fmt.Appendf(nil, "%d", i)}
					if name != "" {
						r.Sequence = int64(i + 1)
					}
					p.Produce(t.Context(), &r, a.promise(i))
				}
				for i := range 50 {
					send(i)
					time.Sleep(100 * time.Millisecond)
				}
				a.none("while the disk is full")
				space()
				for i := range 10 {
					send(50 + i)
				}
				for i, got := range a.some(60) {
					kit.Check(t, got.err)
					kit.Eq(t, "order", got.n, i)
					kit.Eq(t, "offset", got.rec.Offset, int64(i))
					if got.at > 6*time.Second+time.Millisecond { // 5 s plus the longest backoff
						t.Fatalf("answered after %v", got.at)
					}
				}
				kit.Eq(t, "log", rig.Values(rig.ReadAll(t, eng, rig.TP("a", 0))), rig.Numbers(0, 60))
			})
		}
	}
}

// With Retries set to n, a batch is tried n+1 times and its records get the last error.
func TestRetriesAreCounted(t *testing.T) {
	var first time.Duration
	for retries := range 4 {
		onFullDisk(t, func(t *testing.T, eng *stream.Engine, space func()) {
			p := rig.NewProducer(t, eng, stream.ProducerConfig{Retries: retries})
			a := newAnswers(t)
			p.Produce(t.Context(), &stream.Record{Topic: "a"}, a.promise(0))
			got := a.next()
			kit.Is(t, got.err, stream.ErrDiskFull)
			kit.Eq(t, "unknown", errors.Is(got.err, stream.ErrOutcomeUnknown), false)
			switch {
			case retries == 0:
				kit.Eq(t, "answered after", got.at, 0)
			case retries == 1:
				first = got.at
				if first < 50*time.Millisecond || first > 200*time.Millisecond {
					t.Fatalf("the first retry came after %v", first)
				}
			case got.at <= first || got.at > time.Duration(retries)*time.Second:
				t.Fatalf("%d retries took %v", retries, got.at)
			}
			space()
			kit.Eq(t, "offset", kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a"}))(t).Offset, 0)
		})
	}
}

// Records queued after a retried batch wait for it, including those of ProduceSync and ProduceAll. Cancelling one does
// not affect the others.
func TestRecordsBehindARetryWaitForIt(t *testing.T) {
	onFullDisk(t, func(t *testing.T, eng *stream.Engine, space func()) {
		p := rig.NewProducer(t, eng, stream.ProducerConfig{Retries: -1, BatchSize: 1})
		a := newAnswers(t)
		p.Produce(t.Context(), &stream.Record{Topic: "a", Value: []byte("0")}, a.promise(0))
		synctest.Wait()
		ctx, cancel := context.WithCancel(t.Context())
		go func() { a.promise(1)(p.ProduceSync(ctx, &stream.Record{Topic: "a", Value: []byte("cancelled")})) }()
		synctest.Wait()
		ends := make(chan error, 2)
		go func() {
			rec, err := p.ProduceSync(t.Context(), &stream.Record{Topic: "a", Value: []byte("1")})
			if err == nil && rec.Offset != 1 {
				err = fmt.Errorf("ProduceSync: offset %d", rec.Offset)
			}
			ends <- err
		}()
		synctest.Wait()
		go func() {
			out, err := p.ProduceAll(t.Context(), []stream.Record{
				{Topic: "a", Value: []byte("2")}, {Topic: "a", Value: []byte("3")},
			}, nil)
			if err == nil && out[1].Receipt.Offset != 3 {
				err = fmt.Errorf("ProduceAll: offset %d", out[1].Receipt.Offset)
			}
			ends <- err
		}()
		time.Sleep(2500 * time.Millisecond)
		kit.Eq(t, "calls that have ended", len(ends), 0)
		a.none("behind a retry")
		cancel()
		synctest.Wait()
		got := a.next()
		kit.Is(t, got.err, context.Canceled)
		kit.Eq(t, "unknown", errors.Is(got.err, stream.ErrOutcomeUnknown), false)
		kit.Eq(t, "answered after", got.at, 2500*time.Millisecond)
		space()
		kit.Check(t, a.next().err)
		kit.Check(t, <-ends)
		kit.Check(t, <-ends)
		kit.Eq(t, "log", rig.Values(rig.ReadAll(t, eng, rig.TP("a", 0))), rig.Numbers(0, 4))
	})
}

func onHang(t *testing.T, partitions int, fn func(t *testing.T, d *hangCreate, eng *stream.Engine)) {
	synctest.Test(t, func(t *testing.T) {
		d := &hangCreate{Sim: vfs.NewSim(1)}
		eng := kit.Must(stream.Open("/data", internals.OnFS(d, stream.Options{MinFree: -1, SyncInterval: rig.Forever})))(t)
		defer func() { rig.Report(t, eng.Close()) }()
		rig.Create(t, eng, "a", partitions)
		fn(t, d, eng)
	})
}

// DeliveryTimeout and contexts apply to records that wait for a slow append (F1).
func TestTimesHoldBehindASlowHandOver(t *testing.T) {
	onHang(t, 1, func(t *testing.T, d *hangCreate, eng *stream.Engine) {
		free := make(chan struct{})
		defer close(free)
		d.wait.Store(&free)
		p := rig.NewProducer(t, eng, stream.ProducerConfig{DeliveryTimeout: 10 * time.Second, BatchSize: 100})
		a := newAnswers(t)
		p.Produce(t.Context(), &stream.Record{Topic: "a"}, a.promise(0))
		synctest.Wait()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		p.Produce(ctx, &stream.Record{Topic: "a", Value: make([]byte, 60)}, a.promise(1))
		p.Produce(t.Context(), &stream.Record{Topic: "a", Value: make([]byte, 60)}, a.promise(2))
		p.Produce(t.Context(), &stream.Record{Topic: "a", Value: make([]byte, 60)}, a.promise(3))
		cancel()
		time.Sleep(time.Minute)
		if len(a.list) < 3 {
			t.Errorf("%d answers after a minute", len(a.list))
		}
	})
}

// logHandleOf returns the current log handle of a partition.
func logHandleOf(t *testing.T, eng *stream.Engine, tp stream.TopicPartition) *broker.LogHandle {
	t.Helper()
	return kit.Must(kit.Must(internals.Broker(eng).Catalog.Partition(tp))(t).Log())(t)
}

// batches returns the batches of a partition.
func batches(t *testing.T, eng *stream.Engine, tp stream.TopicPartition) (bs []batch.Batch) {
	t.Helper()
	f := logHandleOf(t, eng, tp)
	c := f.NewCursor(0)
	defer c.Close()
	for {
		b := kit.Must(c.Next(f.EndOffset()))(t)
		if b == nil {
			return bs
		}
		bs = append(bs, append(batch.Batch(nil), b...))
	}
}

// Sequences wrap from 2^31-1 to 0, at the end of a batch or within one. A repeated batch is detected on both sides,
// also after a restart (C1, C2).
func TestSequencesGoAroundTheirEnd(t *testing.T) {
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		eng := g.Open()
		rig.Create(t, eng, "a", 2)
		p := rig.NewProducer(t, eng, stream.ProducerConfig{Partitioner: stream.ManualPartitioner(), BatchSize: 200})
		kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a"}))(t)
		id := batches(t, eng, rig.TP("a", 0))[0].ProducerID()
		// In the other partition the producer's sequence is near its end already.
		var b batch.Builder
		b.Reset(nil)
		b.Append(1, nil, []byte("first"), nil)
		first := b.Seal(batch.Stamp{ProducerID: id, BaseSequence: math.MaxInt32 - 5})
		kit.Must(logHandleOf(t, eng, rig.TP("a", 1)).Append(first))(t)
		want := int32(math.MaxInt32 - 4)
		for n := range 10 {
			rs := make([]stream.Record, 1+n%3)
			for i := range rs {
				rs[i] = stream.Record{Topic: "a", Partition: 1, Value: make([]byte, 10)}
			}
			kit.Must(p.ProduceAll(t.Context(), rs, nil))(t)
		}
		check := func(eng *stream.Engine) {
			t.Helper()
			next := want
			around := 0
			for i, b := range batches(t, eng, rig.TP("a", 1))[1:] {
				kit.Eq(t, "sequence", b.BaseSequence(), next)
				next = (b.LastSequence() + 1) & math.MaxInt32
				if b.LastSequence() < b.BaseSequence() {
					around++
				}
				if i < 5 {
					continue
				}
				// One of the last five batches, resent.
				a := kit.Must(logHandleOf(t, eng, rig.TP("a", 1)).Append(append(batch.Batch(nil), b...)))(t)
				if !a.Duplicate || a.Base != b.BaseOffset() {
					t.Errorf("a batch at offset %d that is repeated: %+v", b.BaseOffset(), a)
				}
			}
			kit.Eq(t, "batches over the end", around, 1)
			kit.Eq(t, "sequences", next, (want+19)&math.MaxInt32)
		}
		check(eng)
		check(g.Reopen())
	})
}

// A producer starts its sequences only once in each incarnation of a recreated topic. Every acknowledged record is in
// the log, and none is refused (C1, C2).
func TestTopicMadeAgainUnderAProducer(t *testing.T) {
	eng := streamtest.New(t, streamtest.WithOptions(stream.Options{AutoCreate: &stream.TopicConfig{}}))
	p := rig.NewProducer(t, eng, stream.ProducerConfig{Acks: stream.AcksWritten})
	var stop atomic.Bool
	var wg sync.WaitGroup
	for range 6 {
		wg.Go(func() {
			for !stop.Load() {
				_, err := p.ProduceSync(t.Context(), &stream.Record{Topic: "a"})
				if err != nil && !errors.Is(err, stream.ErrUnknownTopic) {
					t.Error(err)
					return
				}
			}
		})
	}
	for range 500 {
		if err := eng.Admin().DeleteTopic(t.Context(), "a"); err != nil && !errors.Is(err, stream.ErrUnknownTopic) {
			t.Error(err)
		}
		kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "b"}))(t) // the others have their turn
	}
	stop.Store(true)
	wg.Wait()
}

// With a hung sync, every method fails exactly at DeliveryTimeout. The record is in the log, so the outcome is unknown.
func TestDeliveryTimeoutBehindASyncThatHangs(t *testing.T) {
	for name, produce := range rig.Verbs {
		t.Run(name, func(t *testing.T) {
			rig.OnSlowDisk(t, 1, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
				p := rig.NewProducer(t, eng, stream.ProducerConfig{DeliveryTimeout: 3 * time.Second})
				kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a"}))(t)
				release := d.Hang()
				defer release()
				begin := time.Now()
				_, err := produce(p, t.Context(), &stream.Record{Topic: "a", Value: []byte("late")})
				kit.Is(t, err, stream.ErrTimeout, stream.ErrOutcomeUnknown)
				kit.Eq(t, "retriable", stream.IsRetriable(err), false)
				kit.Eq(t, "answered after", time.Since(begin), 3*time.Second)
				release()
				rec := kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a"}))(t)
				kit.Eq(t, "offset", rec.Offset, 2)
			})
		})
	}
}

// At DeliveryTimeout, an appended record has an unknown outcome. A record still queued because of MaxInFlight fails
// definitely and is never sent.
func TestDeliveryTimeoutKnowsWhatHasBeenHandedOver(t *testing.T) {
	for inFlight := 1; inFlight <= 3; inFlight++ {
		rig.OnSlowDisk(t, 1, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
			p := rig.NewProducer(t, eng, stream.ProducerConfig{DeliveryTimeout: 3 * time.Second, BatchSize: 1, MaxInFlight: inFlight})
			kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a", Value: []byte("first")}))(t)
			release := d.Hang()
			defer release()
			a := newAnswers(t)
			for i := range 6 {
				p.Produce(t.Context(), &stream.Record{Topic: "a", Value: fmt.Append(nil, i)}, a.promise(i))
				synctest.Wait()
			}
			kit.Eq(t, "handed over", rig.EndOf(t, eng, rig.TP("a", 0)), int64(1+inFlight))
			unknown := 0
			for _, got := range a.some(6) {
				kit.Is(t, got.err, stream.ErrTimeout)
				kit.Eq(t, "unknown", errors.Is(got.err, stream.ErrOutcomeUnknown), got.n < inFlight)
				if got.n < inFlight {
					unknown++
				}
				kit.Eq(t, "answered after", got.at, 3*time.Second)
			}
			kit.Eq(t, "unknown", unknown, inFlight)
			release()
			kit.Eq(t, "offset", kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a"}))(t).Offset,
				int64(1+inFlight))
		})
	}
}
