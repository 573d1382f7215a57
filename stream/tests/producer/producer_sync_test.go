package producer_test

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

func TestReceiptSaysWhereTheRecordWentAndWhatWasWaitedFor(t *testing.T) {
	now := time.UnixMilli(1_700_000_000_123).Add(456 * time.Microsecond)
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		eng := g.Open(func(o *stream.Options) { o.WallClock = func() time.Time { return now } })
		rig.Create(t, eng, "a", 3)
		next := int64(0)
		for _, level := range []stream.Acks{stream.AcksDefault, stream.AcksNone, stream.AcksWritten, stream.AcksSynced} {
			for _, own := range []stream.Acks{stream.AcksDefault, stream.AcksNone, stream.AcksWritten, stream.AcksSynced} {
				p := rig.NewProducer(t, eng, stream.ProducerConfig{Acks: level, Partitioner: stream.ManualPartitioner()})
				want := own
				if want == stream.AcksDefault {
					want = level
				}
				if want == stream.AcksDefault {
					want = stream.AcksSynced
				}
				for name, produce := range rig.Verbs {
					rec := kit.Must(produce(p, t.Context(), &stream.Record{Topic: "a", Partition: 2, Acks: own}))(t)
					kit.Check(t, p.Flush(t.Context())) // AcksNone does not wait for the log
					offset := next
					if want == stream.AcksNone {
						offset = -1
					}
					kit.Eq(t, fmt.Sprintf("%s, producer %v, record %v", name, level, own), rec, stream.Receipt{
						Topic: "a", Partition: 2, Offset: offset, Timestamp: now.Truncate(time.Millisecond), Acks: want,
					})
					next++
				}
			}
		}
		kit.Eq(t, "records", len(rig.ReadAll(t, eng, rig.TP("a", 2))), int(next))
	})
}

// If the context ends during the sync, the outcome is unknown. The record is in the log.
func TestContextEndsDuringTheSync(t *testing.T) {
	for name, produce := range rig.Verbs {
		if name == "Produce" {
			continue // its context does not bound the callback
		}
		t.Run(name, func(t *testing.T) {
			rig.OnSim(t, func(t *testing.T, g *rig.Dir) {
				// A background sync would meet the rule below, and end the context before the record is appended.
				eng := g.Open(func(o *stream.Options) { o.SyncInterval = rig.Forever })
				rig.Create(t, eng, "a", 1)
				p := rig.NewProducer(t, eng, stream.ProducerConfig{})
				kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a", Value: []byte("0")}))(t)
				syncing, release := make(chan struct{}, 1), make(chan struct{})
				g.Sim.Inject(func(op vfs.Op) error {
					if op.Kind == vfs.OpSync && strings.HasSuffix(op.Name, ".log") {
						syncing <- struct{}{}
						<-release
					}
					return nil
				})
				ctx, cancel := context.WithCancel(t.Context())
				failed := make(chan error, 1)
				go func() {
					_, err := produce(p, ctx, &stream.Record{Topic: "a", Value: []byte("1")})
					failed <- err
				}()
				<-syncing
				cancel()
				err := <-failed
				kit.Is(t, err, context.Canceled, stream.ErrOutcomeUnknown)
				if stream.IsRetriable(err) {
					t.Fatalf("%v is retriable", err)
				}
				g.Sim.Inject(nil)
				close(release)
				kit.Eq(t, "records", rig.Values(rig.ReadAll(t, eng, rig.TP("a", 0))), rig.Numbers(0, 2))
			})
		})
	}
}

func TestProduceAllGivesOneResultPerRecord(t *testing.T) {
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		eng := g.Open()
		rig.Create(t, eng, "a", 3)
		p := rig.NewProducer(t, eng, stream.ProducerConfig{Partitioner: stream.ManualPartitioner(), BatchSize: 300})
		var rs []stream.Record
		for i := range 100 {
			rs = append(rs, stream.Record{Topic: "a", Partition: int32(i % 3), Value: []byte(strconv.Itoa(i))})
		}
		rs[10].Topic = "b"
		rs[20].Value = make([]byte, 2<<20)
		rs[30].Acks = stream.AcksNone

		// The previous length and contents of out do not matter.
		stale := make([]stream.Result, 200)
		for i := range stale {
			stale[i] = stream.Result{Receipt: stream.Receipt{Offset: 77, Duplicate: true}, Err: errors.New("stale")}
		}
		out, err := p.ProduceAll(t.Context(), rs, stale)
		if len(out) != len(rs) || &out[0] != &stale[0] {
			t.Fatalf("%d results, in another slice: %v", len(out), &out[0] != &stale[0])
		}
		if err != out[10].Err {
			t.Fatalf("error %v, the first is %v", err, out[10].Err)
		}
		var next [3]int64
		for i, res := range out {
			switch i {
			case 10:
				kit.Is(t, res.Err, stream.ErrUnknownTopic)
				continue
			case 20:
				kit.Is(t, res.Err, stream.ErrRecordTooLarge)
				continue
			}
			want := next[i%3]
			next[i%3]++
			if i == 30 {
				want = -1
			}
			if res.Err != nil || res.Receipt.Partition != int32(i%3) || res.Receipt.Offset != want || res.Receipt.Duplicate {
				t.Fatalf("record %d: %+v, want offset %d", i, res, want)
			}
		}
		for n := range int32(3) {
			last := -1
			for _, r := range rig.ReadAll(t, eng, rig.TP("a", n)) {
				v := kit.Must(strconv.Atoi(string(r.Value)))(t)
				if v <= last || v%3 != int(n) {
					t.Fatalf("partition %d: %d after %d", n, v, last)
				}
				last = v
			}
		}
		out, err = p.ProduceAll(t.Context(), nil, out)
		kit.Eq(t, "results of no records", len(out), 0)
		kit.Check(t, err)
		out, err = p.ProduceAll(t.Context(), rs[:1], nil)
		kit.Eq(t, "results in a slice that had to grow", len(out), 1)
		kit.Check(t, err)
	})
}

// A callback runs even if a ProduceSync in the same batch was abandoned (C1).
func TestCallbackBesideACallThatWasGivenUp(t *testing.T) {
	rig.OnSlowDisk(t, 1, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
		p := rig.NewProducer(t, eng, stream.ProducerConfig{MaxInFlight: 1})
		kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a"}))(t)
		release := d.Hang()
		defer release()
		a := newAnswers(t)
		p.Produce(t.Context(), &stream.Record{Topic: "a", Value: []byte("1")}, a.promise(1))
		synctest.Wait()
		p.Produce(t.Context(), &stream.Record{Topic: "a", Value: []byte("2")}, a.promise(2))
		ctx, cancel := context.WithCancel(t.Context())
		ended := make(chan error)
		go func() {
			_, err := p.ProduceSync(ctx, &stream.Record{Topic: "a", Value: []byte("3")})
			ended <- err
		}()
		synctest.Wait()
		cancel()
		kit.Is(t, <-ended, context.Canceled)
		release()
		kit.Check(t, p.Flush(t.Context()))
		kit.Eq(t, "log", rig.Values(rig.ReadAll(t, eng, rig.TP("a", 0))), []string{"", "1", "2"})
		kit.Eq(t, "promises run", len(a.list), 2)
	})
}

// An abandoned ProduceAll no longer writes to its results, because the caller may reuse the slice (F1).
func TestResultsOfACallThatWasGivenUpAreLeftAlone(t *testing.T) {
	rig.OnSlowDisk(t, 1, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
		p := rig.NewProducer(t, eng, stream.ProducerConfig{})
		kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a"}))(t)
		release := d.Hang()
		defer release()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		out, err := p.ProduceAll(ctx, []stream.Record{{Topic: "a", Value: []byte("1")}}, nil)
		kit.Is(t, err, stream.ErrOutcomeUnknown)
		ctx2, cancel2 := context.WithTimeout(t.Context(), time.Hour)
		defer cancel2()
		time.AfterFunc(time.Second, release)
		out = kit.Must(p.ProduceAll(ctx2, []stream.Record{{Topic: "a", Value: []byte("2")}}, out))(t)
		kit.Eq(t, "offset", out[0].Receipt.Offset, 2)
	})
}
