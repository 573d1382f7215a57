package consumer_test

import (
	"context"
	"errors"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// loopConsumer creates topic "a" with ten records and a consumer in group g.
func loopConsumer(t *testing.T, eng *stream.Engine, c stream.ConsumerConfig) stream.Consumer {
	t.Helper()
	rig.Create(t, eng, "a", 1)
	rig.Fill(t, eng, rig.TP("a", 0), 0, 10)
	c.Group, c.Topics, c.Reset, c.MaxWait = "g", []string{"a"}, stream.ResetEarliest, rig.Forever
	return rig.NewConsumer(t, eng, c)
}

// takeValues collects n values from a loop that it leaves by break.
func takeValues(t *testing.T, c stream.Consumer, n int) (got []string) {
	t.Helper()
	for r, err := range c.Records(t.Context()) {
		kit.Check(t, err)
		if got = append(got, string(r.Value)); len(got) == n {
			break
		}
	}
	return got
}

func TestLoopThatIsLeftGoesOnWithTheNextRecord(t *testing.T) {
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		c := loopConsumer(t, g.Open(), stream.ConsumerConfig{})
		kit.Eq(t, "first loop", takeValues(t, c, 3), rig.Numbers(0, 3))
		kit.Eq(t, "position", kit.Must(c.Position(rig.TP("a", 0)))(t), 3)
		kit.Eq(t, "second loop", takeValues(t, c, 2), rig.Numbers(3, 5))
		kit.Eq(t, "poll", rig.Poll(t, c, 2), rig.Numbers(5, 7))
		records := c.Records(t.Context())
		for range 2 { // an iterator can be used again
			for r, err := range records {
				kit.Check(t, err)
				kit.Eq(t, "position in the body", kit.Must(c.Position(rig.TP("a", 0)))(t), r.Offset+1)
				break
			}
		}
		kit.Eq(t, "rest", takeValues(t, c, 1), rig.Numbers(9, 10))
	})
}

func TestCommitInTheBodyCoversThisRecordAndNoneBehind(t *testing.T) {
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		c := loopConsumer(t, g.Open(), stream.ConsumerConfig{ManualCommit: true})
		for r, err := range c.Records(t.Context()) {
			kit.Check(t, err)
			if r.Offset%2 == 0 {
				kit.Check(t, c.Commit(t.Context()))
			}
			kit.Eq(t, "committed", rig.Committed(t, c, rig.TP("a", 0)), r.Offset/2*2+1)
			if r.Offset == 9 {
				break
			}
		}
	})
}

func TestSeekInTheBodyIsObeyedAtOnce(t *testing.T) {
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		c := loopConsumer(t, g.Open(), stream.ConsumerConfig{})
		var got []string
		for r, err := range c.Records(t.Context()) {
			kit.Check(t, err)
			got = append(got, string(r.Value))
			switch len(got) {
			case 2:
				kit.Check(t, c.Seek(rig.TP("a", 0), 8))
			case 4:
				kit.Check(t, c.SeekToStart())
				kit.Check(t, c.Commit(t.Context()))
				kit.Eq(t, "committed", rig.Committed(t, c, rig.TP("a", 0)), 0)
			}
			if len(got) == 5 {
				break
			}
		}
		kit.Eq(t, "values", got, []string{"0", "1", "8", "9", "0"})
	})
}

// A partition that the loop body unassigns or pauses yields no records until it is reassigned or resumed.
func TestPauseAndAssignInTheBodyAreObeyedAtOnce(t *testing.T) {
	for _, how := range []string{"Pause", "Assign"} {
		t.Run(how, func(t *testing.T) {
			eng := streamtest.New(t)
			c := loopConsumer(t, eng, stream.ConsumerConfig{})
			rig.Create(t, eng, "b", 1)
			var got []string
			for r, err := range c.Records(t.Context()) {
				kit.Check(t, err)
				got = append(got, r.Topic+string(r.Value))
				if len(got) == 1 {
					if how == "Pause" {
						kit.Check(t, c.Assign(rig.TP("a", 0), rig.TP("b", 0)))
						c.Pause(rig.TP("a", 0))
					} else {
						kit.Check(t, c.Assign(rig.TP("b", 0)))
					}
					rig.Fill(t, eng, rig.TP("b", 0), 0, 1)
				}
				if len(got) == 2 {
					break
				}
			}
			kit.Eq(t, "values", got, []string{"a0", "b0"})
			if how == "Pause" {
				c.Resume(rig.TP("a", 0))
				kit.Eq(t, "resumed", rig.Poll(t, c, 1), []string{"1"})
			}
		})
	}
}

func TestLoopEndsWithItsContext(t *testing.T) {
	eng := streamtest.New(t)
	c := loopConsumer(t, eng, stream.ConsumerConfig{})
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var got []string
	var errs []error
	for r, err := range c.Records(ctx) {
		if err != nil {
			errs = append(errs, err)
			continue
		}
		if got = append(got, string(r.Value)); len(got) == 10 {
			cancel()
		}
	}
	kit.Eq(t, "values", got, rig.Numbers(0, 10))
	kit.Eq(t, "errors", errs, []error{context.Canceled})
}

func TestLoopEndsWhenTheConsumerCloses(t *testing.T) {
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		c := loopConsumer(t, g.Open(), stream.ConsumerConfig{})
		var n int
		var last error
		closed := make(chan error, 1)
		for _, err := range c.Records(t.Context()) {
			last = err
			if err != nil {
				continue
			}
			if n++; n == 10 {
				go func() { closed <- c.Close(context.Background()) }()
			}
		}
		kit.Is(t, last, stream.ErrClosed)
		kit.Check(t, <-closed)
		kit.Eq(t, "records", n, 10)
	})
}

func TestLoopYieldsPartitionErrorsAndGoesOn(t *testing.T) {
	eng := streamtest.New(t)
	rig.Create(t, eng, "a", 2)
	rig.Fill(t, eng, rig.TP("a", 0), 0, 3)
	c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Reset: stream.ResetNone, MaxWait: rig.Forever})
	kit.Check(t, c.Assign(rig.TP("a", 0), rig.TP("a", 1)))
	kit.Check(t, c.Seek(rig.TP("a", 0), 0))
	var got []string
	failures := 0
	for r, err := range c.Records(t.Context()) {
		var part *stream.PartitionError
		switch {
		case errors.As(err, &part):
			kit.Eq(t, "partition", part.TopicPartition, rig.TP("a", 1))
			kit.Is(t, err, stream.ErrNoOffset)
			failures++
		case err != nil:
			t.Fatal(err)
		default:
			got = append(got, string(r.Value))
		}
		if len(got) == 3 && failures == 1 {
			break
		}
	}
	kit.Eq(t, "values", got, rig.Numbers(0, 3))
}

// Close commits only processed records. It excludes those fetched but not yielded, and the one whose loop body did not
// finish, however the loop exits. An explicit Commit covers the latter.
func TestCloseDoesNotCommitAnUnfinishedBody(t *testing.T) {
	for name, leave := range map[string]func(t *testing.T, c stream.Consumer){
		"Close in the body": func(t *testing.T, c stream.Consumer) {
			for r, err := range c.Records(t.Context()) {
				if err != nil {
					break
				}
				if r.Offset == 4 {
					kit.Check(t, c.Close(t.Context()))
				}
			}
		},
		"Close beside the body": func(t *testing.T, c stream.Consumer) {
			for r, err := range c.Records(t.Context()) {
				if err != nil {
					break
				}
				if r.Offset == 4 {
					done := make(chan error)
					go func() { done <- c.Close(context.Background()) }()
					kit.Check(t, <-done)
				}
			}
		},
		"return from the body": func(t *testing.T, c stream.Consumer) {
			_ = func() error {
				for r, err := range c.Records(t.Context()) {
					kit.Check(t, err)
					if r.Offset == 4 {
						return errors.New("the handler failed")
					}
				}
				return nil
			}()
		},
		"panic in the body": func(t *testing.T, c stream.Consumer) {
			defer func() { _ = recover() }()
			for r, err := range c.Records(t.Context()) {
				kit.Check(t, err)
				if r.Offset == 4 {
					panic("the handler failed")
				}
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			eng := streamtest.New(t)
			c := loopConsumer(t, eng, stream.ConsumerConfig{})
			leave(t, c)
			kit.Check(t, c.Close(t.Context()))
			next := rig.NewConsumer(t, eng, stream.ConsumerConfig{Group: "g", Topics: []string{"a"}, Reset: stream.ResetEarliest})
			kit.Eq(t, "committed", rig.Committed(t, next, rig.TP("a", 0)), 4)
			kit.Eq(t, "the next member", rig.Poll(t, next, 1), []string{"4"})
		})
	}
}

// A commit in the body covers the record, and Close does not undo it.
func TestCommitInTheBodyThenCloseKeepsIt(t *testing.T) {
	eng := streamtest.New(t)
	c := loopConsumer(t, eng, stream.ConsumerConfig{})
	for r, err := range c.Records(t.Context()) {
		kit.Check(t, err)
		if r.Offset == 4 {
			kit.Check(t, c.Commit(t.Context()))
			break
		}
	}
	kit.Check(t, c.Close(t.Context()))
	kit.Eq(t, "committed", rig.Committed(t, rig.NewConsumer(t, eng, stream.ConsumerConfig{Group: "g"}), rig.TP("a", 0)), 5)
}

func TestLoopReadsManyPartitionsInOrderOfEach(t *testing.T) {
	rig.OnFileSystems(t, func(t *testing.T, g *rig.Dir) {
		eng := g.Open()
		rig.Create(t, eng, "a", 4)
		for n := range int32(4) {
			rig.Fill(t, eng, rig.TP("a", n), 0, 400)
		}
		c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Topics: []string{"a"}, Reset: stream.ResetEarliest})
		var next [4]int
		n := 0
		for r, err := range c.Records(t.Context()) {
			kit.Check(t, err)
			kit.Eq(t, "value", string(r.Value), strconv.Itoa(next[r.Partition]))
			next[r.Partition]++
			if n++; n == 1600 {
				break
			}
		}
	})
}

// Other methods may be called while a loop runs. Records fetched from a partition that is then unassigned are dropped.
func TestLoopSurvivesAnAssignmentThatChangesBesideIt(t *testing.T) {
	kit.Slow(t)
	eng := streamtest.New(t)
	rig.Create(t, eng, "a", 1)
	rig.Fill(t, eng, rig.TP("a", 0), 0, 100)
	c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Reset: stream.ResetEarliest})
	stop := make(chan struct{})
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		for {
			select {
			case <-stop:
				return
			default:
			}
			n := 0
			for _, err := range c.Records(t.Context()) {
				if err != nil && !errors.Is(err, stream.ErrNoSubscription) {
					t.Error(err)
				}
				if n++; err != nil || n == 3 {
					break
				}
			}
		}
	}()
	for range 20_000 {
		kit.Check(t, c.Assign(rig.TP("a", 0)))
		kit.Check(t, c.Unsubscribe())
	}
	close(stop)
	<-ended
}

// A concurrent Seek takes effect even while the loop fetches. Records fetched from the old position are dropped.
func TestSeekBesideALoopIsNotLost(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 1)
		c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Topics: []string{"a"}, Reset: stream.ResetEarliest, MaxWait: rig.Forever})
		p := rig.NewProducer(t, eng, stream.ProducerConfig{Acks: stream.AcksWritten})
		kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a"}))(t)
		ctx, cancel := context.WithCancel(t.Context())
		var mu sync.Mutex
		firsts := 0 // how often the loop has yielded the first record
		ended := make(chan struct{})
		go func() {
			defer close(ended)
			for r, err := range c.Records(ctx) {
				if err != nil && !errors.Is(err, context.Canceled) {
					t.Error(err)
				}
				if err == nil && r.Offset == 0 {
					mu.Lock()
					firsts++
					mu.Unlock()
				}
			}
		}()
		for round := range 500 {
			synctest.Wait()
			mu.Lock()
			before := firsts
			mu.Unlock()
			// The record wakes the loop, so that the Seek races with its fetch.
			kit.Must(p.ProduceSync(t.Context(), &stream.Record{Topic: "a"}))(t)
			kit.Check(t, c.Seek(rig.TP("a", 0), 0))
			synctest.Wait()
			mu.Lock()
			if firsts == before {
				t.Errorf("round %d: the Seek was lost", round)
			}
			mu.Unlock()
			if t.Failed() {
				break
			}
		}
		cancel()
		<-ended
	})
}

// A Records loop drops the records that it has fetched ahead once the consumer learns that the partition has lost them.
// It continues with the records that have those offsets now.
func TestRecordsLoopDropsLostRecords(t *testing.T) {
	const durable = 2
	for name, yielded := range map[string]int{
		"position before the loss": durable - 1,
		"position at the loss":     durable,
		"position inside the loss": durable + 1,
	} {
		t.Run(name, func(t *testing.T) {
			rig.OnSlowDisk(t, 1, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
				p := rig.NewProducer(t, eng, stream.ProducerConfig{})
				for _, v := range rig.Numbers(0, durable) {
					rig.Put(t, p, rig.TP("a", 0), v)
				}
				rig.Fill(t, eng, rig.TP("a", 0), durable, 6) // not synced
				m := rig.NewMember(t, eng, stream.ConsumerConfig{ManualCommit: true})
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				defer cancel()
				var got []string
				for r, err := range m.Records(ctx) {
					if err != nil {
						kit.Is(t, err, context.DeadlineExceeded)
						break
					}
					if got = append(got, string(r.Value)); len(got) == yielded {
						rig.LoseUnsynced(t, d.Sim, eng)
						kit.Eq(t, "log end after the failure", rig.EndOf(t, eng, rig.TP("a", 0)), durable)
						rig.Fill(t, eng, rig.TP("a", 0), 100, 105)
						kit.Check(t, m.Commit(ctx)) // the consumer learns of the loss
					}
				}
				want := append(rig.Numbers(0, max(yielded, durable)), rig.Numbers(100, 105)...)
				kit.Eq(t, "records yielded when 2 to 5 are lost during the loop", got, want)
			})
		})
	}
}

// Records yielded with Borrow stay valid until the next poll, even if the loop exits early and the segment is deleted.
// The next poll continues with the following record or at the new log start (B1).
func TestBorrowedRecordsOutliveTheLoop(t *testing.T) {
	for _, deleted := range []bool{false, true} {
		t.Run(map[bool]string{true: "segment deleted", false: "segment there"}[deleted], func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				eng := kit.Must(stream.Open(t.TempDir(), &stream.Options{MinFree: -1, CleanInterval: time.Second}))(t)
				defer func() { kit.Check(t, eng.Close()) }()
				kit.Check(t, eng.Admin().CreateTopic(t.Context(), "a", stream.TopicConfig{SegmentBytes: 1 << 12}))
				rig.Fill(t, eng, rig.TP("a", 0), 0, 5000)
				c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Topics: []string{"a"}, Reset: stream.ResetEarliest, Borrow: true})
				var got []stream.Record
				for r, err := range c.Records(t.Context()) {
					kit.Check(t, err)
					if got = append(got, r); len(got) == 3 {
						break
					}
				}
				next := rig.Numbers(3, 4)
				if deleted {
					kit.Check(t, eng.Admin().DeleteRecords(t.Context(), map[stream.TopicPartition]int64{rig.TP("a", 0): 4999}))
					next = rig.Numbers(4999, 5000)
				}
				kit.Advance(time.Minute)
				kit.Eq(t, "yielded", rig.Values(got), rig.Numbers(0, 3))
				kit.Eq(t, "polled", rig.Poll(t, c, 1), next)
			})
		})
	}
}

// A poll, or another loop, in a loop's body continues after the record in the body; nothing is skipped and nothing
// comes twice.
func TestPollInTheBodyOfALoop(t *testing.T) {
	eng := streamtest.New(t)
	rig.Create(t, eng, "a", 1)
	rig.Fill(t, eng, rig.TP("a", 0), 0, 600)
	c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Group: "g", Topics: []string{"a"}, Reset: stream.ResetEarliest})
	var got []string
	for r, err := range c.Records(t.Context()) {
		kit.Check(t, err)
		got = append(got, string(r.Value))
		switch len(got) {
		case 1:
			got = append(got, rig.Values(kit.Must(c.Poll(t.Context(), 10))(t))...)
			kit.Check(t, c.Commit(t.Context()))
			kit.Eq(t, "committed", rig.Committed(t, c, rig.TP("a", 0)), 11)
		case 20:
			for r, err := range c.Records(t.Context()) {
				kit.Check(t, err)
				got = append(got, string(r.Value))
				if len(got) == 30 {
					break
				}
			}
		}
		if len(got) == 600 {
			break
		}
	}
	for i, v := range got {
		kit.Eq(t, "record", v, strconv.Itoa(i))
	}
}
