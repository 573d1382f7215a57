package stream_test

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// A busy is a member whose listener takes its time over one kind of news, after which it commits if partitions go. It
// keeps what each partition was told of.
type busy struct {
	*member
	event   string // that takes its time
	entered chan struct{}
	life    map[stream.TopicPartition][]string
}

func nothing(*testing.T, *busy) {}

const atIt = 10 * time.Second // is how long the listener of a busy member takes

// newBusy returns a busy member. While its listener is at it, other has none of the partitions that are going; within
// is called in it, in the end.
func newBusy(
	t *testing.T, eng *stream.Engine, event string, assignor stream.Assignor, other *member,
	within func(t *testing.T, b *busy),
) *busy {
	b := &busy{event: event, entered: make(chan struct{}), life: map[stream.TopicPartition][]string{}}
	first := true
	b.member = newListener(t, eng, stream.ConsumerConfig{
		Assignors: []stream.Assignor{assignor}, ManualCommit: true, MaxPollInterval: limit,
	})
	b.on = func(what string, tps []stream.TopicPartition) {
		for _, p := range tps {
			b.life[p] = append(b.life[p], what)
		}
		at := what == event && first
		if at {
			first = false
			close(b.entered)
			for range atIt / time.Second {
				time.Sleep(time.Second)
				for _, p := range other.Assignment() {
					if what != "lost" && slices.Contains(tps, p) {
						t.Errorf("%v has two owners", p)
					}
				}
			}
		}
		if what == "revoked" {
			if err := b.Commit(t.Context()); err != nil {
				t.Errorf("commit in Revoked: %v", err)
			}
		}
		if at {
			within(t, b)
		}
	}
	return b
}

// poll polls once, on any goroutine.
func (b *busy) poll(t *testing.T) error {
	rs, err := b.Poll(t.Context(), 0)
	b.mu.Lock()
	defer b.mu.Unlock()
	b.got = append(b.got, rs...)
	return err
}

// begin brings b's poll to the moment when the listener takes its time, beside another member whose loop reads all the
// time, and which begins with start.
func (b *busy) begin(t *testing.T, start func()) (polled chan error) {
	if b.event == "assigned" {
		start()
	}
	if b.event != "assigned" {
		for range 3 {
			testkit.Check(t, b.poll(t))
		}
		start()
		synctest.Wait()
	}
	if b.event == "lost" {
		time.Sleep(2 * limit)
	}
	polled = make(chan error, 1)
	go func() {
		for {
			if err := b.poll(t); err != nil {
				polled <- err
				return
			}
			select {
			case <-b.entered:
				polled <- nil
				return
			case <-time.After(time.Millisecond):
			}
		}
	}()
	<-b.entered
	return polled
}

var changes = map[string]struct {
	call  func(t *testing.T, b *busy) error
	waits bool // for a listener that runs
	stays bool // in the group
	ends  error
}{
	"Unsubscribe": {func(_ *testing.T, b *busy) error { return b.Unsubscribe() }, true, false, stream.ErrNoSubscription},
	"Assign":      {func(_ *testing.T, b *busy) error { return b.Assign(tp("b", 0)) }, true, false, nil},
	"Close":       {func(t *testing.T, b *busy) error { return b.Close(t.Context()) }, true, false, stream.ErrClosed},
	"Subscribe":   {func(_ *testing.T, b *busy) error { return b.Subscribe("a") }, false, true, nil},
}

// onEvents runs fn for each kind of news, with an assignor that gives everything up in a rebalance, and with one that
// does not.
func onEvents(t *testing.T, fn func(t *testing.T, event string, assignor stream.Assignor)) {
	for _, event := range []string{"assigned", "revoked", "lost"} {
		for _, name := range []string{"range", "cooperative sticky"} {
			t.Run(event+" "+name, func(t *testing.T) { fn(t, event, assignors[name]()) })
		}
	}
}

// onBusy runs fn with a member whose listener takes its time, and with another one that reads all the time. In the end
// each partition has had its news in turn, and each record one reader.
func onBusy(
	t *testing.T, event string, assignor stream.Assignor, within func(t *testing.T, b *busy),
	fn func(t *testing.T, b *busy, polled chan error, settled func(stays bool)),
) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		create(t, eng, "a", 4)
		create(t, eng, "b", 1)
		for _, p := range partitionsOf("a", 0, 4) {
			fill(t, eng, p, 0, 5)
		}
		var wg sync.WaitGroup
		var read []stream.Record
		other := newMember(t, eng, stream.ConsumerConfig{Assignors: []stream.Assignor{assignor}, MaxWait: forever})
		testkit.Check(t, other.Unsubscribe())
		b := newBusy(t, eng, event, assignor, other, within)
		polled := b.begin(t, func() {
			testkit.Check(t, other.Subscribe("a"))
			wg.Go(func() {
				for r, err := range other.Records(t.Context()) {
					if err != nil {
						wantErr(t, err, stream.ErrClosed)
						return
					}
					read = append(read, r)
				}
			})
		})
		fn(t, b, polled, func(stays bool) {
			t.Helper()
			b.on = nil // it commits no more, and there is nothing left to commit
			if stays {
				for range 5 {
					testkit.Check(t, b.poll(t))
					synctest.Wait()
				}
				owners(t, []*member{b.member, other}, 2, 2)
				testkit.Check(t, b.Commit(t.Context()))
				return
			}
			synctest.Wait()
			testkit.Eq(t, "members", len(groupOf(t, eng).Members), 1)
			testkit.Eq(t, "the other one has", other.Assignment(), partitionsOf("a", 0, 4))
		})
		testkit.Check(t, b.Close(t.Context()))
		synctest.Wait()
		testkit.Eq(t, "the other one has in the end", other.Assignment(), partitionsOf("a", 0, 4))
		testkit.Check(t, other.Close(t.Context()))
		wg.Wait()
		for p, told := range b.life {
			for i, what := range told {
				if (what == "assigned") != (i%2 == 0) {
					t.Errorf("%v was told of %v", p, told)
				}
			}
		}
		if event != "lost" { // else what was not committed is read again
			for p, vs := range byPartition(append(b.got, read...)) {
				testkit.Eq(t, p.String(), sortedValues(vs), numbers(0, 5))
			}
		}
	})
}

// E1, E2, F1: while a listener runs, calls of other goroutines that take the member out of its group wait for it:
// nobody else has its partitions so long, a commit within Revoked counts, and each partition is told of once.
func TestCallsWaitForTheListener(t *testing.T) {
	onEvents(t, func(t *testing.T, event string, assignor stream.Assignor) {
		for name, change := range changes {
			t.Run(name, func(t *testing.T) {
				onBusy(t, event, assignor, nothing, func(t *testing.T, b *busy, polled chan error, settled func(bool)) {
					time.Sleep(time.Second)
					var took time.Duration
					if change.waits {
						took = atIt - time.Second
					}
					lasts(t, name, took, func() { testkit.Check(t, change.call(t, b)) })
					<-polled
					settled(change.stays)
				})
			})
		}
	})
}

// B4: a poll of another goroutine waits until the listener has returned, and no longer than its context.
func TestPollWaitsForTheListenerOfAnother(t *testing.T) {
	onEvents(t, func(t *testing.T, event string, assignor stream.Assignor) {
		onBusy(t, event, assignor, nothing, func(t *testing.T, b *busy, polled chan error, settled func(bool)) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			lasts(t, "a poll that has less time", time.Second, func() {
				_, err := b.Poll(ctx, 1)
				wantErr(t, err, context.DeadlineExceeded)
			})
			lasts(t, "the poll", atIt-time.Second, func() {
				testkit.Check(t, b.poll(t))
			})
			if err := <-polled; event != "lost" {
				testkit.Check(t, err)
			}
			settled(true)
		})
	})
}

// F1: the same calls from within the listener wait for nobody, and are carried out; Poll is an error.
func TestCallsFromWithinTheListener(t *testing.T) {
	onEvents(t, func(t *testing.T, event string, assignor stream.Assignor) {
		for name, change := range changes {
			t.Run(name, func(t *testing.T) {
				within := func(t *testing.T, b *busy) {
					_, err := b.Poll(t.Context(), 1)
					wantErr(t, err, stream.ErrRebalance)
					lasts(t, name, 0, func() { testkit.Check(t, change.call(t, b)) })
					if name == "Close" {
						lasts(t, "Close again", 0, func() { testkit.Check(t, b.Close(t.Context())) })
					}
				}
				onBusy(t, event, assignor, within, func(t *testing.T, b *busy, polled chan error, settled func(bool)) {
					var late *stream.PollTimeoutError
					if err := <-polled; err != nil && !errors.Is(err, change.ends) && !errors.As(err, &late) {
						t.Errorf("the poll ends with %v", err)
					}
					settled(change.stays)
				})
			})
		}
	})
}
