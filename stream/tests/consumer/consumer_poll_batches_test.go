package consumer_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// Batches gathers up to max records. It yields the slice as soon as it is full, or exactly wait after its first record.
func TestBatchesGather(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 2)
		rig.Fill(t, eng, rig.TP("a", 0), 0, 5)
		m := rig.NewMember(t, eng, stream.ConsumerConfig{MaxWait: time.Minute})
		done := make(chan struct{})
		begin := time.Now()
		go func() {
			defer close(done)
			time.Sleep(3 * time.Second)
			rig.Fill(t, eng, rig.TP("a", 1), 5, 7) // within the wait of the first
			time.Sleep(10 * time.Second)
			rig.Fill(t, eng, rig.TP("a", 0), 7, 8) // begins the second
			time.Sleep(4999 * time.Millisecond)
			rig.Fill(t, eng, rig.TP("a", 0), 8, 9)
			time.Sleep(time.Minute)
			rig.Fill(t, eng, rig.TP("a", 0), 9, 30) // full at once, twice
		}()
		var got []string
		for rs, err := range m.Batches(t.Context(), 10, 5*time.Second) {
			kit.Check(t, err)
			got = append(got, fmt.Sprint(time.Since(begin), " ", strings.Join(rig.Values(rs), ",")))
			if len(got) == 4 {
				break
			}
		}
		<-done
		kit.Eq(t, "batches", strings.Join(got, "\n"), strings.Join([]string{
			"5s 0,1,2,3,4,5,6", "18s 7,8", "1m17.999s " + strings.Join(rig.Numbers(9, 19), ","),
			"1m17.999s " + strings.Join(rig.Numbers(19, 29), ","),
		}, "\n"))
		kit.Eq(t, "and then", rig.Poll(t, m, 9), rig.Numbers(29, 30))
		// Without a wait, it yields the available records.
		rig.Fill(t, eng, rig.TP("a", 1), 0, 600)
		var sizes []int
		for rs, err := range m.Batches(t.Context(), 0, 0) {
			kit.Check(t, err)
			sizes = append(sizes, len(rs))
			if len(sizes) == 2 {
				break
			}
		}
		kit.Eq(t, "sizes", sizes, []int{500, 100})
	})
}

// A slice is unfinished while the loop body runs: Commit covers it, automatic commits do not. After a break, Close does
// not commit it and the next member reads it again. The same consumer's next loop continues after it.
func TestCommitsAroundABatch(t *testing.T) {
	for name, tc := range map[string]struct {
		inside bool // commit in the body of the second batch
		after  bool // and when the loop has been left
		want   int64
	}{
		"break": {false, false, 3}, "commit in the body": {true, false, 6}, "commit after the loop": {false, true, 6},
	} {
		t.Run(name, func(t *testing.T) {
			streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
				rig.Create(t, eng, "a", 1)
				rig.Fill(t, eng, rig.TP("a", 0), 0, 10)
				m := rig.NewMember(t, eng, stream.ConsumerConfig{CommitInterval: time.Second})
				n := 0
				for rs, err := range m.Batches(t.Context(), 3, 0) {
					kit.Check(t, err)
					if n++; n == 1 {
						time.Sleep(2 * time.Second)
						continue
					}
					kit.Eq(t, "second", rig.Values(rs), rig.Numbers(3, 6))
					kit.Eq(t, "committed before", rig.Committed(t, m, rig.TP("a", 0)), 3)
					kit.Eq(t, "position", kit.Must(m.Position(rig.TP("a", 0)))(t), 6)
					if tc.inside {
						kit.Check(t, m.Commit(t.Context()))
					}
					break
				}
				if tc.after {
					kit.Check(t, m.Commit(t.Context()))
				}
				kit.Check(t, m.Close(t.Context()))
				next := rig.NewMember(t, eng, stream.ConsumerConfig{})
				kit.Eq(t, "committed", rig.Committed(t, next, rig.TP("a", 0)), tc.want)
				kit.Eq(t, "the next member", rig.Poll(t, next, 99), rig.Numbers(int(tc.want), 10))
			})
		})
	}
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 1)
		rig.Fill(t, eng, rig.TP("a", 0), 0, 10)
		m := rig.NewMember(t, eng, stream.ConsumerConfig{})
		for _, want := range [][]string{rig.Numbers(0, 3), rig.Numbers(3, 6)} {
			for rs, err := range m.Batches(t.Context(), 3, 0) {
				kit.Check(t, err)
				kit.Eq(t, "batch", rig.Values(rs), want)
				break
			}
		}
	})
}

// A partition's error is yielded even while records of another are being gathered, and the loop continues.
func TestBatchesYieldErrorsThatComeWhileTheyGather(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 2)
		rig.Fill(t, eng, rig.TP("a", 0), 0, 3)
		rig.Fill(t, eng, rig.TP("a", 1), 0, 3)
		c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Reset: stream.ResetNone, MaxWait: time.Second})
		kit.Check(t, c.Assign(rig.TP("a", 0), rig.TP("a", 1)))
		kit.Check(t, c.Seek(rig.TP("a", 0), 0))
		kit.Check(t, c.Seek(rig.TP("a", 1), 100))
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		var got []string
		for rs, err := range c.Batches(ctx, 10, time.Second) {
			got = append(got, rig.Values(rs)...)
			if p, ok := errors.AsType[*stream.PartitionError](err); ok {
				got = append(got, p.TopicPartition.String())
				rig.Fill(t, eng, rig.TP("a", 0), 3, 4)
			}
		}
		kit.Eq(t, "values and errors", got, []string{"0", "1", "2", "a-1", "3"})
	})
}

// Gathered records are not lost when the context ends or the consumer closes. They are yielded before the error, or
// read by the next member.
func TestBatchesThatEndWhileTheyGather(t *testing.T) {
	for _, how := range []string{"context", "Close"} {
		t.Run(how, func(t *testing.T) {
			streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
				rig.Create(t, eng, "a", 1)
				rig.Fill(t, eng, rig.TP("a", 0), 0, 3)
				m := rig.NewMember(t, eng, stream.ConsumerConfig{MaxWait: time.Minute})
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				closed := make(chan error, 1)
				time.AfterFunc(time.Second, func() {
					if how == "context" {
						cancel()
						closed <- nil
					} else {
						closed <- m.Close(context.Background())
					}
				})
				begin := time.Now()
				var got []string
				var errs []error
				for rs, err := range m.Batches(ctx, 10, 5*time.Second) {
					got = append(got, rig.Values(rs)...)
					if err != nil {
						errs = append(errs, err)
					}
				}
				kit.Eq(t, "ended after", time.Since(begin), time.Second)
				kit.Check(t, <-closed)
				kit.Eq(t, "errors", errs, []error{
					map[string]error{"context": context.Canceled, "Close": stream.ErrClosed}[how],
				})
				kit.Check(t, m.Close(t.Context()))
				next := rig.NewMember(t, eng, stream.ConsumerConfig{})
				kit.Eq(t, "read by both", append(got, rig.Poll(t, next, 9)...), rig.Numbers(0, 3))
			})
		})
	}
}

// Records gathered from a partition that is then revoked go to the new owner and are not yielded. Those of other
// partitions are yielded.
func TestBatchOfAPartitionThatIsGivenUp(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 2)
		rig.Fill(t, eng, rig.TP("a", 0), 0, 3)
		rig.Fill(t, eng, rig.TP("a", 1), 0, 3)
		a := rig.NewMember(t, eng, stream.ConsumerConfig{MaxWait: time.Minute})
		late := make(chan *rig.GroupMember, 1)
		time.AfterFunc(time.Second, func() { late <- rig.NewMember(t, eng, stream.ConsumerConfig{}) })
		for rs, err := range a.Batches(t.Context(), 99, 5*time.Second) {
			kit.Check(t, err)
			kit.Eq(t, "yielded", rig.Values(rs), rig.Numbers(0, 3))
			p := a.Assignment()
			kit.Eq(t, "assignment", p, []stream.TopicPartition{rig.TP(rs[0].Topic, rs[0].Partition)})
			break
		}
		b := <-late
		rig.PollUntilStable(t, eng, b, a)
		kit.Eq(t, "read by the other", b.Read(), rig.Numbers(0, 3))
	})
}

// scriptedInterceptor is an interceptor that the test controls.
type scriptedInterceptor struct {
	consume func(rs []stream.Record)
	commit  func(o stream.Offsets)
}

func (m scriptedInterceptor) OnConsume(rs []stream.Record) {
	if m.consume != nil {
		m.consume(rs)
	}
}

func (m scriptedInterceptor) OnCommit(o stream.Offsets) {
	if m.commit != nil {
		m.commit(o)
	}
}
