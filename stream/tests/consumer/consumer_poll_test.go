package consumer_test

import (
	"context"
	"fmt"
	"math"
	"reflect"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// A poll that finds nothing lasts MaxWait, to the millisecond, whatever it waits for (B4).
func TestPollWaitsMaxWait(t *testing.T) {
	for name, prepare := range map[string]func(t *testing.T, eng *stream.Engine, c stream.Consumer){
		"at the end": func(t *testing.T, _ *stream.Engine, c stream.Consumer) { kit.Check(t, c.Subscribe("a")) },
		"for a topic that is missing": func(t *testing.T, _ *stream.Engine, c stream.Consumer) {
			kit.Check(t, c.Subscribe("b"))
		},
		"with every partition paused": func(t *testing.T, eng *stream.Engine, c stream.Consumer) {
			kit.Check(t, c.Assign(rig.TP("a", 0), rig.TP("a", 1)))
			rig.Fill(t, eng, rig.TP("a", 0), 0, 1)
			kit.Check(t, c.SeekToStart())
			c.Pause(rig.TP("a", 0), rig.TP("a", 1))
		},
	} {
		t.Run(name, func(t *testing.T) {
			streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
				rig.Create(t, eng, "a", 2)
				for set, want := range map[time.Duration]time.Duration{
					0: 500 * time.Millisecond, -1: 0, time.Millisecond: time.Millisecond,
					499 * time.Millisecond: 499 * time.Millisecond, time.Hour: time.Hour,
				} {
					c := kit.Must(eng.NewConsumer(t.Context(), stream.ConsumerConfig{MaxWait: set}))(t)
					prepare(t, eng, c)
					for range 3 {
						rig.WantDuration(t, "poll", want, func() { kit.Eq(t, "records", len(rig.Poll(t, c, 9)), 0) })
					}
				}
			})
		})
	}
}

// Data ends the wait at once (B4).
func TestPollReturnsWhenTheRecordComes(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 2)
		c := rig.NewConsumer(t, eng, stream.ConsumerConfig{
			Topics: []string{"a"}, Reset: stream.ResetEarliest, MaxWait: time.Minute,
		})
		for i := range 20 {
			after := time.Duration(i*7) * time.Millisecond
			begin, done := time.Now(), make(chan struct{})
			go func() {
				defer close(done)
				time.Sleep(after)
				rig.Fill(t, eng, rig.TP("a", int32(i%2)), i, i+1)
			}()
			got := rig.Poll(t, c, 9)
			took := time.Since(begin)
			<-done
			kit.Eq(t, "records", got, rig.Numbers(i, i+1))
			kit.Eq(t, "time", took, after)
		}
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		rig.WantDuration(t, "poll with a deadline", 3*time.Second, func() {
			_, err := c.Poll(ctx, 1)
			kit.Is(t, err, context.DeadlineExceeded)
		})
	})
}

// A waiting poll picks up topics and partitions that are created while it waits.
func TestPollThatWaitsTakesInWhatIsMade(t *testing.T) {
	for name, add := range map[string]func(t *testing.T, eng *stream.Engine) stream.TopicPartition{
		"topic": func(t *testing.T, eng *stream.Engine) stream.TopicPartition {
			rig.Create(t, eng, "b", 1)
			return rig.TP("b", 0)
		},
		"partition": func(t *testing.T, eng *stream.Engine) stream.TopicPartition {
			kit.Check(t, eng.Admin().AddPartitions(t.Context(), "a", 2))
			return rig.TP("a", 1)
		},
	} {
		t.Run(name, func(t *testing.T) {
			streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
				rig.Create(t, eng, "a", 1)
				c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Topics: []string{"a", "b"}, MaxWait: time.Hour})
				begin, done := time.Now(), make(chan struct{})
				go func() {
					defer close(done)
					time.Sleep(time.Second)
					rig.Fill(t, eng, add(t, eng), 0, 1)
				}()
				got := rig.Poll(t, c, 9)
				took := time.Since(begin)
				<-done
				kit.Eq(t, "records", got, rig.Numbers(0, 1))
				kit.Eq(t, "time", took, time.Second)
			})
		})
	}
}

// A timeout that fires while the record arrives belongs to that poll, and does not end the next one early.
func TestTimeoutOfOnePollDoesNotEndTheNext(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 1)
		const wait = 10 * time.Millisecond
		c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Topics: []string{"a"}, Reset: stream.ResetEarliest, MaxWait: wait})
		p := rig.NewProducer(t, eng, stream.ProducerConfig{Acks: stream.AcksWritten})
		for range 3000 {
			produced := time.NewTimer(wait)
			done := make(chan struct{})
			go func() {
				defer close(done)
				<-produced.C
				kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a"}))(t)
			}()
			rig.Poll(t, c, 9) // with or without the record
			for {
				begin := time.Now()
				if rs := rig.Poll(t, c, 9); len(rs) == 0 {
					if took := time.Since(begin); took != wait {
						t.Fatalf("an empty poll lasted %v", took)
					}
					break
				}
			}
			<-done
		}
	})
}

// Written records become durable, and visible to readers of durable records, SyncInterval after the first of them.
func TestDurableReaderSeesWrittenRecordsAfterSyncInterval(t *testing.T) {
	for _, interval := range []time.Duration{0, 50 * time.Millisecond, time.Minute} {
		t.Run(interval.String(), func(t *testing.T) {
			streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
				want := interval
				if want == 0 {
					want = time.Second
				}
				rig.Create(t, eng, "a", 2)
				c := rig.NewConsumer(t, eng, stream.ConsumerConfig{
					Topics: []string{"a"}, Reset: stream.ResetEarliest, Visibility: stream.Durable, MaxWait: time.Hour,
				})
				for round := range 3 {
					rig.Fill(t, eng, rig.TP("a", 0), round, round+1)
					time.Sleep(want / 2)
					rig.Fill(t, eng, rig.TP("a", 0), round, round+1)
					var got []string
					rig.WantDuration(t, "poll", want-want/2, func() { got = rig.Poll(t, c, 9) })
					kit.Eq(t, "records", len(got), 2)
					time.Sleep(want * 3 / 2)
				}
				// An explicit sync covers earlier writes.
				rig.Fill(t, eng, rig.TP("a", 0), 0, 5)
				p := rig.NewProducer(t, eng, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()})
				kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a"}))(t)
				rig.WantDuration(t, "poll", 0, func() { kit.Eq(t, "records", len(rig.Poll(t, c, 9)), 6) })
			}, streamtest.WithOptions(stream.Options{SyncInterval: interval}))
		})
	}
}

func TestManyUnsyncedBytesAreSyncedEarlier(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 1)
		c := rig.NewConsumer(t, eng, stream.ConsumerConfig{
			Topics: []string{"a"}, Reset: stream.ResetEarliest, Visibility: stream.Durable, MaxWait: time.Hour,
		})
		p := rig.NewProducer(t, eng, stream.ProducerConfig{Acks: stream.AcksWritten})
		send := func(n int) {
			kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a", Value: make([]byte, n)}))(t)
		}
		for range 3 {
			send(9000)
			send(9000)
			rig.WantDuration(t, "poll", 0, func() { kit.Eq(t, "records", len(rig.Poll(t, c, 9)), 2) })
			synctest.Wait()
		}
		send(9000)
		rig.WantDuration(t, "poll", time.Minute, func() { kit.Eq(t, "records", len(rig.Poll(t, c, 9)), 1) })
	}, streamtest.WithOptions(stream.Options{SyncInterval: time.Minute, SyncBytes: 10_000}))
}

// A consumer skips control records, including trailing ones. Its position and its commit then equal the log end.
func TestControlRecordsAtTheEnd(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 1)
		rig.Fill(t, eng, rig.TP("a", 0), 0, 2)
		tx := rig.Begin(t, rig.TxnProducer(t, eng, "x"))
		rig.Put(t, tx, rig.TP("a", 0), "2")
		kit.Check(t, tx.Commit(t.Context()))
		c := rig.NewConsumer(t, eng, stream.ConsumerConfig{
			Group: "g", Topics: []string{"a"}, Reset: stream.ResetEarliest, MaxWait: time.Second,
		})
		kit.Eq(t, "values", rig.Poll(t, c, 10), rig.Numbers(0, 3))
		kit.Eq(t, "nothing more", len(rig.Poll(t, c, 10)), 0)
		kit.Eq(t, "position", kit.Must(c.Position(rig.TP("a", 0)))(t), 4)
		kit.Check(t, c.Commit(t.Context()))
		kit.Eq(t, "committed", rig.Committed(t, c, rig.TP("a", 0)), 4)
		for _, at := range []int64{3, 4} { // at the marker, and at the end
			kit.Check(t, c.Seek(rig.TP("a", 0), at))
			kit.Eq(t, "nothing", len(rig.Poll(t, c, 10)), 0)
			kit.Eq(t, "position", kit.Must(c.Position(rig.TP("a", 0)))(t), 4)
		}
		rig.Fill(t, eng, rig.TP("a", 0), 3, 5)
		kit.Eq(t, "values behind it", rig.Poll(t, c, 10), rig.Numbers(3, 5))
	})
}

// All borrowed records of a poll stay valid until the next poll, across batches, chunks and segments.
func TestBorrowedRecordsOfOnePoll(t *testing.T) {
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		eng := g.Open()
		kit.Check(t, eng.Admin().CreateTopic(t.Context(), "a", stream.TopicConfig{SegmentBytes: 16 << 10}))
		value := func(i int) []byte { return fmt.Appendf(nil, "%03d%0*d", i, 5000, i) }
		p := rig.NewProducer(t, eng, stream.ProducerConfig{Acks: stream.AcksWritten})
		for i := range 60 {
			kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a", Value: value(i)}))(t)
		}
		c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Topics: []string{"a"}, Reset: stream.ResetEarliest, Borrow: true})
		for next := 0; next < 60; {
			rs := kit.Must(c.Poll(t.Context(), 40))(t)
			for _, r := range rs {
				if string(r.Value) != string(value(next)) {
					t.Fatalf("record %d is another", next)
				}
				next++
			}
		}
	})
}

// A poll that has to wait for another one gives up when its context ends, and virtual time continues meanwhile.
func TestPollWaitsForAnotherNoLongerThanItsContext(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 1)
		c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Topics: []string{"a"}, MaxWait: time.Hour})
		begin := time.Now()
		first := make(chan error)
		go func() {
			_, err := c.Poll(t.Context(), 1)
			first <- err
		}()
		synctest.Wait()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err := c.Poll(ctx, 1)
		kit.Is(t, err, context.DeadlineExceeded)
		kit.Eq(t, "the second poll took", time.Since(begin), time.Second)
		kit.Check(t, <-first)
		kit.Eq(t, "the first poll took", time.Since(begin), time.Hour)
	})
}

func TestPollOfAsManyAsThereAre(t *testing.T) {
	eng := streamtest.New(t)
	rig.Create(t, eng, "a", 1)
	rig.Fill(t, eng, rig.TP("a", 0), 0, 5)
	c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Topics: []string{"a"}, Reset: stream.ResetEarliest})
	kit.Eq(t, "records", len(kit.Must(c.Poll(t.Context(), math.MaxInt))(t)), 5)
}

func TestPollTakesUpToItsLimit(t *testing.T) {
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		eng := g.Open()
		rig.Create(t, eng, "a", 1)
		rig.Fill(t, eng, rig.TP("a", 0), 0, 1200)
		for _, borrow := range []bool{false, true} {
			c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Topics: []string{"a"}, Reset: stream.ResetEarliest, Borrow: borrow})
			kit.Eq(t, "one", rig.Poll(t, c, 1), rig.Numbers(0, 1))
			kit.Eq(t, "two", rig.Poll(t, c, 2), rig.Numbers(1, 3))
			kit.Eq(t, "max 0 is 500", rig.Poll(t, c, 0), rig.Numbers(3, 503))
			kit.Eq(t, "max -1 is 500", rig.Poll(t, c, -1), rig.Numbers(503, 1003))
			buf := make([]stream.Record, 100)
			n := kit.Must(c.PollInto(t.Context(), buf))(t)
			kit.Eq(t, "PollInto", rig.Values(buf[:n]), rig.Numbers(1003, 1103))
			kit.Eq(t, "into nothing", kit.Must(c.PollInto(t.Context(), nil))(t), 0)
			kit.Eq(t, "rest", rig.Poll(t, c, 1000), rig.Numbers(1103, 1200))
			kit.Eq(t, "no more", rig.Poll(t, c, 1000), []string{})
		}
	})
}

// No partition starves: with more to read than a poll takes, all get their turn.
func TestPollTakesPartitionsInTurn(t *testing.T) {
	eng := streamtest.New(t)
	rig.Create(t, eng, "a", 3)
	for n := range int32(3) {
		rig.Fill(t, eng, rig.TP("a", n), 0, 100)
	}
	c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Topics: []string{"a"}, Reset: stream.ResetEarliest})
	seen := map[int32]int{}
	for range 3 {
		for _, r := range kit.Must(c.Poll(t.Context(), 10))(t) {
			seen[r.Partition]++
		}
	}
	kit.Eq(t, "records", seen, map[int32]int{0: 10, 1: 10, 2: 10})
}

// PollInto overwrites every field of the records in dst.
func TestPollIntoWritesWholeRecords(t *testing.T) {
	eng := streamtest.New(t)
	rig.Create(t, eng, "a", 1)
	rig.Fill(t, eng, rig.TP("a", 0), 0, 1)
	old := stream.Record{
		Topic: "b", Partition: 1, Key: []byte("k"), Value: []byte("v"), Headers: []stream.Header{{Key: "h"}},
		Timestamp: time.Unix(1, 0),
		Acks:      stream.AcksSynced, Sequence: 1, Offset: 1, LeaderEpoch: 1 << 20,
	}
	for i, v := 0, reflect.ValueOf(old); i < v.NumField(); i++ {
		if v.Field(i).IsZero() {
			t.Fatalf("the test has no value for Record.%s", v.Type().Field(i).Name)
		}
	}
	for _, borrow := range []bool{false, true} {
		read := func(dst []stream.Record) stream.Record {
			c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Topics: []string{"a"}, Reset: stream.ResetEarliest, Borrow: borrow})
			kit.Eq(t, "records", kit.Must(c.PollInto(t.Context(), dst))(t), 1)
			return dst[0]
		}
		kit.Eq(t, "record", read([]stream.Record{old}), read(make([]stream.Record, 1)))
	}
}

func TestPollBoundsBytesButReturnsARecordOfAnySize(t *testing.T) {
	eng := streamtest.New(t)
	rig.Create(t, eng, "a", 1)
	p := rig.NewProducer(t, eng, stream.ProducerConfig{})
	for range 6 {
		kit.Must(p.ProduceSync(t.Context(), &stream.Record{
			Topic: "a", Key: make([]byte, 400), Value: make([]byte, 600),
		}))(t)
	}
	for maxBytes, want := range map[int]int{1: 1, 1000: 1, 1001: 2, 2000: 2, 2001: 3} {
		c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Topics: []string{"a"}, Reset: stream.ResetEarliest, MaxBytes: maxBytes})
		// The bound is not exceeded by more than one record.
		if got := len(kit.Must(c.Poll(t.Context(), 10))(t)); got < 1 || got > want {
			t.Errorf("MaxBytes %d: %d records", maxBytes, got)
		}
	}
}

func TestPollEndsWithItsContext(t *testing.T) {
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		eng := g.Open()
		rig.Create(t, eng, "a", 1)
		c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Topics: []string{"a"}, Reset: stream.ResetEarliest, MaxWait: rig.Forever})
		ctx, cancel := context.WithCancel(t.Context())
		ended := make(chan error, 1)
		go func() { _, err := c.Poll(ctx, 1); ended <- err }()
		cancel()
		kit.Is(t, <-ended, context.Canceled)
		rig.Fill(t, eng, rig.TP("a", 0), 0, 1)
		_, err := c.Poll(ctx, 1)
		kit.Is(t, err, context.Canceled) // although there is a record
		kit.Eq(t, "a failed poll moved no position", kit.Must(c.Position(rig.TP("a", 0)))(t), 0)
		kit.Eq(t, "the record", rig.Poll(t, c, 1), rig.Numbers(0, 1))
	})
}

func TestPollIsWokenByARecord(t *testing.T) {
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		eng := g.Open()
		rig.Create(t, eng, "a", 2)
		c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Topics: []string{"a"}, Reset: stream.ResetEarliest, MaxWait: rig.Forever})
		p := rig.NewProducer(t, eng, stream.ProducerConfig{Acks: stream.AcksWritten, Partitioner: stream.RoundRobinPartitioner()})
		for i := range 200 {
			got := make(chan []stream.Record)
			go func() { rs, err := c.Poll(t.Context(), 1); rig.Report(t, err); got <- rs }()
			kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a", Value: []byte(strconv.Itoa(i))}))(t)
			kit.Eq(t, "polled", rig.Values(<-got), rig.Numbers(i, i+1))
		}
	})
}

// A poll waits until its partitions together have MinBytes to read, and then wakes immediately. Otherwise it returns
// the available records after exactly MaxWait (B4).
func TestMinBytesWaitForSoMuch(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 3)
		p := rig.NewProducer(t, eng, stream.ProducerConfig{Partitioner: stream.ManualPartitioner(), Acks: stream.AcksWritten})
		write := func(partition int32, bytes int) {
			_, err := p.ProduceSync(t.Context(), &stream.Record{Topic: "a", Partition: partition, Value: make([]byte, bytes)})
			rig.Report(t, err)
		}
		m := rig.NewMember(t, eng, stream.ConsumerConfig{MinBytes: 3000, MaxWait: 10 * time.Second})
		rig.WantDuration(t, "nothing", 10*time.Second, func() { kit.Eq(t, "records", len(m.PollOnce(t)), 0) })
		write(0, 1000)
		rig.WantDuration(t, "too little", 10*time.Second, func() { kit.Eq(t, "records", len(m.PollOnce(t)), 1) })
		write(0, 4000)
		rig.WantDuration(t, "enough", 0, func() { kit.Eq(t, "records", len(m.PollOnce(t)), 1) })
		done := make(chan struct{})
		go func() {
			defer close(done)
			for i := range 3 {
				time.Sleep(2 * time.Second)
				write(int32(i), 1000)
			}
		}()
		rig.WantDuration(t, "together", 6*time.Second, func() { kit.Eq(t, "records", len(m.PollOnce(t)), 3) })
		<-done
		// Paused partitions do not count, and Resume wakes the poll.
		m.Pause(rig.TP("a", 1))
		write(1, 4000)
		go func() {
			time.Sleep(3 * time.Second)
			m.Resume(rig.TP("a", 1))
		}()
		rig.WantDuration(t, "resumed", 3*time.Second, func() { kit.Eq(t, "records", len(m.PollOnce(t)), 1) })
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		rig.WantDuration(t, "a deadline", time.Second, func() {
			_, err := m.Poll(ctx, 1)
			kit.Is(t, err, context.DeadlineExceeded)
		})
		kit.Check(t, m.Close(t.Context()))
		none := rig.NewMember(t, eng, stream.ConsumerConfig{MinBytes: 3000})
		write(0, 10)
		rig.WantDuration(t, "no wait", 0, func() { kit.Eq(t, "records", len(none.PollOnce(t)), 1) })
	})
}
