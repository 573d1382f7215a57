package stream_test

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
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// wantDuration fails the test unless f takes exactly d of virtual time.
func wantDuration(t *testing.T, what string, d time.Duration, f func()) {
	t.Helper()
	begin := time.Now()
	f()
	if took := time.Since(begin); took != d {
		t.Fatalf("%s took %v, want %v", what, took, d)
	}
}

// A poll that finds nothing lasts MaxWait, to the millisecond, whatever it waits for (B4).
func TestPollWaitsMaxWait(t *testing.T) {
	for name, prepare := range map[string]func(t *testing.T, eng *stream.Engine, c stream.Consumer){
		"at the end": func(t *testing.T, _ *stream.Engine, c stream.Consumer) { kit.Check(t, c.Subscribe("a")) },
		"for a topic that is missing": func(t *testing.T, _ *stream.Engine, c stream.Consumer) {
			kit.Check(t, c.Subscribe("b"))
		},
		"with every partition paused": func(t *testing.T, eng *stream.Engine, c stream.Consumer) {
			kit.Check(t, c.Assign(tp("a", 0), tp("a", 1)))
			fill(t, eng, tp("a", 0), 0, 1)
			kit.Check(t, c.SeekToStart())
			c.Pause(tp("a", 0), tp("a", 1))
		},
	} {
		t.Run(name, func(t *testing.T) {
			streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
				create(t, eng, "a", 2)
				for set, want := range map[time.Duration]time.Duration{
					0: 500 * time.Millisecond, -1: 0, time.Millisecond: time.Millisecond,
					499 * time.Millisecond: 499 * time.Millisecond, time.Hour: time.Hour,
				} {
					c := kit.Must(eng.NewConsumer(t.Context(), stream.ConsumerConfig{MaxWait: set}))(t)
					prepare(t, eng, c)
					for range 3 {
						wantDuration(t, "poll", want, func() { kit.Eq(t, "records", len(poll(t, c, 9)), 0) })
					}
				}
			})
		})
	}
}

// Data ends the wait at once (B4).
func TestPollReturnsWhenTheRecordComes(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		create(t, eng, "a", 2)
		c := newConsumer(t, eng, stream.ConsumerConfig{
			Topics: []string{"a"}, Reset: stream.ResetEarliest, MaxWait: time.Minute,
		})
		for i := range 20 {
			after := time.Duration(i*7) * time.Millisecond
			begin, done := time.Now(), make(chan struct{})
			go func() {
				defer close(done)
				time.Sleep(after)
				fill(t, eng, tp("a", int32(i%2)), i, i+1)
			}()
			got := poll(t, c, 9)
			took := time.Since(begin)
			<-done
			kit.Eq(t, "records", got, numbers(i, i+1))
			kit.Eq(t, "time", took, after)
		}
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		wantDuration(t, "poll with a deadline", 3*time.Second, func() {
			_, err := c.Poll(ctx, 1)
			kit.Is(t, err, context.DeadlineExceeded)
		})
	})
}

// A waiting poll picks up topics and partitions that are created while it waits.
func TestPollThatWaitsTakesInWhatIsMade(t *testing.T) {
	for name, add := range map[string]func(t *testing.T, eng *stream.Engine) stream.TopicPartition{
		"topic": func(t *testing.T, eng *stream.Engine) stream.TopicPartition {
			create(t, eng, "b", 1)
			return tp("b", 0)
		},
		"partition": func(t *testing.T, eng *stream.Engine) stream.TopicPartition {
			kit.Check(t, eng.Admin().AddPartitions(t.Context(), "a", 2))
			return tp("a", 1)
		},
	} {
		t.Run(name, func(t *testing.T) {
			streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
				create(t, eng, "a", 1)
				c := newConsumer(t, eng, stream.ConsumerConfig{Topics: []string{"a", "b"}, MaxWait: time.Hour})
				begin, done := time.Now(), make(chan struct{})
				go func() {
					defer close(done)
					time.Sleep(time.Second)
					fill(t, eng, add(t, eng), 0, 1)
				}()
				got := poll(t, c, 9)
				took := time.Since(begin)
				<-done
				kit.Eq(t, "records", got, numbers(0, 1))
				kit.Eq(t, "time", took, time.Second)
			})
		})
	}
}

// A timeout that fires while the record arrives belongs to that poll, and does not end the next one early.
func TestTimeoutOfOnePollDoesNotEndTheNext(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		create(t, eng, "a", 1)
		const wait = 10 * time.Millisecond
		c := newConsumer(t, eng, stream.ConsumerConfig{Topics: []string{"a"}, Reset: stream.ResetEarliest, MaxWait: wait})
		p := newProducer(t, eng, stream.ProducerConfig{Acks: stream.AcksWritten})
		for range 3000 {
			produced := time.NewTimer(wait)
			done := make(chan struct{})
			go func() {
				defer close(done)
				<-produced.C
				kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a"}))(t)
			}()
			poll(t, c, 9) // with or without the record
			for {
				begin := time.Now()
				if rs := poll(t, c, 9); len(rs) == 0 {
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
				create(t, eng, "a", 2)
				c := newConsumer(t, eng, stream.ConsumerConfig{
					Topics: []string{"a"}, Reset: stream.ResetEarliest, Visibility: stream.Durable, MaxWait: time.Hour,
				})
				for round := range 3 {
					fill(t, eng, tp("a", 0), round, round+1)
					time.Sleep(want / 2)
					fill(t, eng, tp("a", 0), round, round+1)
					var got []string
					wantDuration(t, "poll", want-want/2, func() { got = poll(t, c, 9) })
					kit.Eq(t, "records", len(got), 2)
					time.Sleep(want * 3 / 2)
				}
				// An explicit sync covers earlier writes.
				fill(t, eng, tp("a", 0), 0, 5)
				p := newProducer(t, eng, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()})
				kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a"}))(t)
				wantDuration(t, "poll", 0, func() { kit.Eq(t, "records", len(poll(t, c, 9)), 6) })
			}, streamtest.WithOptions(stream.Options{SyncInterval: interval}))
		})
	}
}

func TestManyUnsyncedBytesAreSyncedEarlier(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		create(t, eng, "a", 1)
		c := newConsumer(t, eng, stream.ConsumerConfig{
			Topics: []string{"a"}, Reset: stream.ResetEarliest, Visibility: stream.Durable, MaxWait: time.Hour,
		})
		p := newProducer(t, eng, stream.ProducerConfig{Acks: stream.AcksWritten})
		send := func(n int) {
			kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a", Value: make([]byte, n)}))(t)
		}
		for range 3 {
			send(9000)
			send(9000)
			wantDuration(t, "poll", 0, func() { kit.Eq(t, "records", len(poll(t, c, 9)), 2) })
			synctest.Wait()
		}
		send(9000)
		wantDuration(t, "poll", time.Minute, func() { kit.Eq(t, "records", len(poll(t, c, 9)), 1) })
	}, streamtest.WithOptions(stream.Options{SyncInterval: time.Minute, SyncBytes: 10_000}))
}

// A consumer skips control records, including trailing ones. Its position and its commit then equal the log end.
func TestControlRecordsAtTheEnd(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		create(t, eng, "a", 1)
		fill(t, eng, tp("a", 0), 0, 2)
		tx := begin(t, txnProducer(t, eng, "x"))
		put(t, tx, tp("a", 0), "2")
		kit.Check(t, tx.Commit(t.Context()))
		c := newConsumer(t, eng, stream.ConsumerConfig{
			Group: "g", Topics: []string{"a"}, Reset: stream.ResetEarliest, MaxWait: time.Second,
		})
		kit.Eq(t, "values", poll(t, c, 10), numbers(0, 3))
		kit.Eq(t, "nothing more", len(poll(t, c, 10)), 0)
		kit.Eq(t, "position", kit.Must(c.Position(tp("a", 0)))(t), 4)
		kit.Check(t, c.Commit(t.Context()))
		kit.Eq(t, "committed", committed(t, c, tp("a", 0)), 4)
		for _, at := range []int64{3, 4} { // at the marker, and at the end
			kit.Check(t, c.Seek(tp("a", 0), at))
			kit.Eq(t, "nothing", len(poll(t, c, 10)), 0)
			kit.Eq(t, "position", kit.Must(c.Position(tp("a", 0)))(t), 4)
		}
		fill(t, eng, tp("a", 0), 3, 5)
		kit.Eq(t, "values behind it", poll(t, c, 10), numbers(3, 5))
	})
}

// All borrowed records of a poll stay valid until the next poll, across batches, chunks and segments.
func TestBorrowedRecordsOfOnePoll(t *testing.T) {
	onFileSystems(t, func(t *testing.T, g *testDir) {
		eng := g.open()
		kit.Check(t, eng.Admin().CreateTopic(t.Context(), "a", stream.TopicConfig{SegmentBytes: 16 << 10}))
		value := func(i int) []byte { return fmt.Appendf(nil, "%03d%0*d", i, 5000, i) }
		p := newProducer(t, eng, stream.ProducerConfig{Acks: stream.AcksWritten})
		for i := range 60 {
			kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a", Value: value(i)}))(t)
		}
		c := newConsumer(t, eng, stream.ConsumerConfig{Topics: []string{"a"}, Reset: stream.ResetEarliest, Borrow: true})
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
		create(t, eng, "a", 1)
		c := newConsumer(t, eng, stream.ConsumerConfig{Topics: []string{"a"}, MaxWait: time.Hour})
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
	create(t, eng, "a", 1)
	fill(t, eng, tp("a", 0), 0, 5)
	c := newConsumer(t, eng, stream.ConsumerConfig{Topics: []string{"a"}, Reset: stream.ResetEarliest})
	kit.Eq(t, "records", len(kit.Must(c.Poll(t.Context(), math.MaxInt))(t)), 5)
}

func TestPollTakesUpToItsLimit(t *testing.T) {
	onFileSystems(t, func(t *testing.T, g *testDir) {
		eng := g.open()
		create(t, eng, "a", 1)
		fill(t, eng, tp("a", 0), 0, 1200)
		for _, borrow := range []bool{false, true} {
			c := newConsumer(t, eng, stream.ConsumerConfig{Topics: []string{"a"}, Reset: stream.ResetEarliest, Borrow: borrow})
			kit.Eq(t, "one", poll(t, c, 1), numbers(0, 1))
			kit.Eq(t, "two", poll(t, c, 2), numbers(1, 3))
			kit.Eq(t, "max 0 is 500", poll(t, c, 0), numbers(3, 503))
			kit.Eq(t, "max -1 is 500", poll(t, c, -1), numbers(503, 1003))
			buf := make([]stream.Record, 100)
			n := kit.Must(c.PollInto(t.Context(), buf))(t)
			kit.Eq(t, "PollInto", values(buf[:n]), numbers(1003, 1103))
			kit.Eq(t, "into nothing", kit.Must(c.PollInto(t.Context(), nil))(t), 0)
			kit.Eq(t, "rest", poll(t, c, 1000), numbers(1103, 1200))
			kit.Eq(t, "no more", poll(t, c, 1000), []string{})
		}
	})
}

// No partition starves: with more to read than a poll takes, all get their turn.
func TestPollTakesPartitionsInTurn(t *testing.T) {
	eng := streamtest.New(t)
	create(t, eng, "a", 3)
	for n := range int32(3) {
		fill(t, eng, tp("a", n), 0, 100)
	}
	c := newConsumer(t, eng, stream.ConsumerConfig{Topics: []string{"a"}, Reset: stream.ResetEarliest})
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
	create(t, eng, "a", 1)
	fill(t, eng, tp("a", 0), 0, 1)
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
			c := newConsumer(t, eng, stream.ConsumerConfig{Topics: []string{"a"}, Reset: stream.ResetEarliest, Borrow: borrow})
			kit.Eq(t, "records", kit.Must(c.PollInto(t.Context(), dst))(t), 1)
			return dst[0]
		}
		kit.Eq(t, "record", read([]stream.Record{old}), read(make([]stream.Record, 1)))
	}
}

func TestPollBoundsBytesButReturnsARecordOfAnySize(t *testing.T) {
	eng := streamtest.New(t)
	create(t, eng, "a", 1)
	p := newProducer(t, eng, stream.ProducerConfig{})
	for range 6 {
		kit.Must(p.ProduceSync(t.Context(), &stream.Record{
			Topic: "a", Key: make([]byte, 400), Value: make([]byte, 600),
		}))(t)
	}
	for maxBytes, want := range map[int]int{1: 1, 1000: 1, 1001: 2, 2000: 2, 2001: 3} {
		c := newConsumer(t, eng, stream.ConsumerConfig{Topics: []string{"a"}, Reset: stream.ResetEarliest, MaxBytes: maxBytes})
		// The bound is not exceeded by more than one record.
		if got := len(kit.Must(c.Poll(t.Context(), 10))(t)); got < 1 || got > want {
			t.Errorf("MaxBytes %d: %d records", maxBytes, got)
		}
	}
}

func TestPollEndsWithItsContext(t *testing.T) {
	onFileSystems(t, func(t *testing.T, g *testDir) {
		eng := g.open()
		create(t, eng, "a", 1)
		c := newConsumer(t, eng, stream.ConsumerConfig{Topics: []string{"a"}, Reset: stream.ResetEarliest, MaxWait: forever})
		ctx, cancel := context.WithCancel(t.Context())
		ended := make(chan error, 1)
		go func() { _, err := c.Poll(ctx, 1); ended <- err }()
		cancel()
		kit.Is(t, <-ended, context.Canceled)
		fill(t, eng, tp("a", 0), 0, 1)
		_, err := c.Poll(ctx, 1)
		kit.Is(t, err, context.Canceled) // although there is a record
		kit.Eq(t, "a failed poll moved no position", kit.Must(c.Position(tp("a", 0)))(t), 0)
		kit.Eq(t, "the record", poll(t, c, 1), numbers(0, 1))
	})
}

func TestPollIsWokenByARecord(t *testing.T) {
	onFileSystems(t, func(t *testing.T, g *testDir) {
		eng := g.open()
		create(t, eng, "a", 2)
		c := newConsumer(t, eng, stream.ConsumerConfig{Topics: []string{"a"}, Reset: stream.ResetEarliest, MaxWait: forever})
		p := newProducer(t, eng, stream.ProducerConfig{Acks: stream.AcksWritten, Partitioner: stream.RoundRobinPartitioner()})
		for i := range 200 {
			got := make(chan []stream.Record)
			go func() { rs, err := c.Poll(t.Context(), 1); report(t, err); got <- rs }()
			kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a", Value: []byte(strconv.Itoa(i))}))(t)
			kit.Eq(t, "polled", values(<-got), numbers(i, i+1))
		}
	})
}

// A poll waits until its partitions together have MinBytes to read, and then wakes immediately. Otherwise it returns
// the available records after exactly MaxWait (B4).
func TestMinBytesWaitForSoMuch(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		create(t, eng, "a", 3)
		p := newProducer(t, eng, stream.ProducerConfig{Partitioner: stream.ManualPartitioner(), Acks: stream.AcksWritten})
		write := func(partition int32, bytes int) {
			_, err := p.ProduceSync(t.Context(), &stream.Record{Topic: "a", Partition: partition, Value: make([]byte, bytes)})
			report(t, err)
		}
		m := newMember(t, eng, stream.ConsumerConfig{MinBytes: 3000, MaxWait: 10 * time.Second})
		wantDuration(t, "nothing", 10*time.Second, func() { kit.Eq(t, "records", len(m.pollOnce(t)), 0) })
		write(0, 1000)
		wantDuration(t, "too little", 10*time.Second, func() { kit.Eq(t, "records", len(m.pollOnce(t)), 1) })
		write(0, 4000)
		wantDuration(t, "enough", 0, func() { kit.Eq(t, "records", len(m.pollOnce(t)), 1) })
		done := make(chan struct{})
		go func() {
			defer close(done)
			for i := range 3 {
				time.Sleep(2 * time.Second)
				write(int32(i), 1000)
			}
		}()
		wantDuration(t, "together", 6*time.Second, func() { kit.Eq(t, "records", len(m.pollOnce(t)), 3) })
		<-done
		// Paused partitions do not count, and Resume wakes the poll.
		m.Pause(tp("a", 1))
		write(1, 4000)
		go func() {
			time.Sleep(3 * time.Second)
			m.Resume(tp("a", 1))
		}()
		wantDuration(t, "resumed", 3*time.Second, func() { kit.Eq(t, "records", len(m.pollOnce(t)), 1) })
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		wantDuration(t, "a deadline", time.Second, func() {
			_, err := m.Poll(ctx, 1)
			kit.Is(t, err, context.DeadlineExceeded)
		})
		kit.Check(t, m.Close(t.Context()))
		none := newMember(t, eng, stream.ConsumerConfig{MinBytes: 3000})
		write(0, 10)
		wantDuration(t, "no wait", 0, func() { kit.Eq(t, "records", len(none.pollOnce(t)), 1) })
	})
}
