package stream_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// Batches gathers up to max records. It yields the slice as soon as it is full, or exactly wait after its first record.
func TestBatchesGather(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		create(t, eng, "a", 2)
		fill(t, eng, tp("a", 0), 0, 5)
		m := newMember(t, eng, stream.ConsumerConfig{MaxWait: time.Minute})
		done := make(chan struct{})
		begin := time.Now()
		go func() {
			defer close(done)
			time.Sleep(3 * time.Second)
			fill(t, eng, tp("a", 1), 5, 7) // within the wait of the first
			time.Sleep(10 * time.Second)
			fill(t, eng, tp("a", 0), 7, 8) // begins the second
			time.Sleep(4999 * time.Millisecond)
			fill(t, eng, tp("a", 0), 8, 9)
			time.Sleep(time.Minute)
			fill(t, eng, tp("a", 0), 9, 30) // full at once, twice
		}()
		var got []string
		for rs, err := range m.Batches(t.Context(), 10, 5*time.Second) {
			kit.Check(t, err)
			got = append(got, fmt.Sprint(time.Since(begin), " ", strings.Join(values(rs), ",")))
			if len(got) == 4 {
				break
			}
		}
		<-done
		kit.Eq(t, "batches", strings.Join(got, "\n"), strings.Join([]string{
			"5s 0,1,2,3,4,5,6", "18s 7,8", "1m17.999s " + strings.Join(numbers(9, 19), ","),
			"1m17.999s " + strings.Join(numbers(19, 29), ","),
		}, "\n"))
		kit.Eq(t, "and then", poll(t, m, 9), numbers(29, 30))
		// Without a wait, it yields the available records.
		fill(t, eng, tp("a", 1), 0, 600)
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
				create(t, eng, "a", 1)
				fill(t, eng, tp("a", 0), 0, 10)
				m := newMember(t, eng, stream.ConsumerConfig{CommitInterval: time.Second})
				n := 0
				for rs, err := range m.Batches(t.Context(), 3, 0) {
					kit.Check(t, err)
					if n++; n == 1 {
						time.Sleep(2 * time.Second)
						continue
					}
					kit.Eq(t, "second", values(rs), numbers(3, 6))
					kit.Eq(t, "committed before", committed(t, m, tp("a", 0)), 3)
					kit.Eq(t, "position", kit.Must(m.Position(tp("a", 0)))(t), 6)
					if tc.inside {
						kit.Check(t, m.Commit(t.Context()))
					}
					break
				}
				if tc.after {
					kit.Check(t, m.Commit(t.Context()))
				}
				kit.Check(t, m.Close(t.Context()))
				next := newMember(t, eng, stream.ConsumerConfig{})
				kit.Eq(t, "committed", committed(t, next, tp("a", 0)), tc.want)
				kit.Eq(t, "the next member", poll(t, next, 99), numbers(int(tc.want), 10))
			})
		})
	}
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		create(t, eng, "a", 1)
		fill(t, eng, tp("a", 0), 0, 10)
		m := newMember(t, eng, stream.ConsumerConfig{})
		for _, want := range [][]string{numbers(0, 3), numbers(3, 6)} {
			for rs, err := range m.Batches(t.Context(), 3, 0) {
				kit.Check(t, err)
				kit.Eq(t, "batch", values(rs), want)
				break
			}
		}
	})
}

// A partition's error is yielded even while records of another are being gathered, and the loop continues.
func TestBatchesYieldErrorsThatComeWhileTheyGather(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		create(t, eng, "a", 2)
		fill(t, eng, tp("a", 0), 0, 3)
		fill(t, eng, tp("a", 1), 0, 3)
		c := newConsumer(t, eng, stream.ConsumerConfig{Reset: stream.ResetNone, MaxWait: time.Second})
		kit.Check(t, c.Assign(tp("a", 0), tp("a", 1)))
		kit.Check(t, c.Seek(tp("a", 0), 0))
		kit.Check(t, c.Seek(tp("a", 1), 100))
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		var got []string
		for rs, err := range c.Batches(ctx, 10, time.Second) {
			got = append(got, values(rs)...)
			var p *stream.PartitionError
			if errors.As(err, &p) {
				got = append(got, p.TopicPartition.String())
				fill(t, eng, tp("a", 0), 3, 4)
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
				create(t, eng, "a", 1)
				fill(t, eng, tp("a", 0), 0, 3)
				m := newMember(t, eng, stream.ConsumerConfig{MaxWait: time.Minute})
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
					got = append(got, values(rs)...)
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
				next := newMember(t, eng, stream.ConsumerConfig{})
				kit.Eq(t, "read by both", append(got, poll(t, next, 9)...), numbers(0, 3))
			})
		})
	}
}

// Records gathered from a partition that is then revoked go to the new owner and are not yielded. Those of other
// partitions are yielded.
func TestBatchOfAPartitionThatIsGivenUp(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		create(t, eng, "a", 2)
		fill(t, eng, tp("a", 0), 0, 3)
		fill(t, eng, tp("a", 1), 0, 3)
		a := newMember(t, eng, stream.ConsumerConfig{MaxWait: time.Minute})
		late := make(chan *groupMember, 1)
		time.AfterFunc(time.Second, func() { late <- newMember(t, eng, stream.ConsumerConfig{}) })
		for rs, err := range a.Batches(t.Context(), 99, 5*time.Second) {
			kit.Check(t, err)
			kit.Eq(t, "yielded", values(rs), numbers(0, 3))
			p := a.Assignment()
			kit.Eq(t, "assignment", p, []stream.TopicPartition{tp(rs[0].Topic, rs[0].Partition)})
			break
		}
		b := <-late
		pollUntilStable(t, eng, b, a)
		kit.Eq(t, "read by the other", b.read(), numbers(0, 3))
	})
}

// write2 appends one record with a key.
func (g *timedDir) write2(to stream.TopicPartition) {
	g.t.Helper()
	g.writeWith(stream.ProducerConfig{}, to, 1, 0, func(_ int, r *stream.Record) { r.Key = []byte("k") })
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
