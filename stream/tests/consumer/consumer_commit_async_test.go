package consumer_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
)

// onBusyDisk runs fn with a consumer that commits manually. The topic's 1000 records cannot be synced until release is
// called. synced returns the number of store syncs since its last call.
func onBusyDisk(t *testing.T, fn func(t *testing.T, c stream.Consumer, release func(), synced func() int64)) {
	rig.OnSlowDisk(t, 1, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
		rig.Fill(t, eng, rig.TP("a", 0), 0, 1000)
		c := rig.NewConsumer(t, eng, stream.ConsumerConfig{
			Group: "g", Topics: []string{"a"}, Reset: stream.ResetEarliest, ManualCommit: true,
		})
		var syncs atomic.Int64
		d.OnOp(func(op vfs.Op) {
			if op.Kind == vfs.OpSync && strings.Contains(op.Name, "/meta/") {
				syncs.Add(1)
			}
		})
		release := d.Hang()
		defer release()
		fn(t, c, release, func() int64 { return syncs.Swap(0) })
	})
}

// at returns the argument that commits an offset of a-0.
func at(offset int64) stream.Offsets { return stream.Offsets{rig.TP("a", 0): {Offset: offset}} }

// Asynchronous commits are merged while the disk is busy, so no queue builds up. Each callback runs once, in order,
// with its own offsets.
func TestAsynchronousCommitsAreMadeTogether(t *testing.T) {
	onBusyDisk(t, func(t *testing.T, c stream.Consumer, release func(), synced func() int64) {
		a := &answered{}
		var want []string
		for i := range 500 {
			c.CommitAsync(at(int64(2*i+1)), a.done(fmt.Sprint(i)))
			want = append(want, fmt.Sprint(i, " ", 2*i+1, " <nil>"))
		}
		synctest.Wait()
		kit.Eq(t, "answers while the disk is busy", len(a.said()), 0)
		synced()
		release()
		synctest.Wait()
		kit.Eq(t, "answers", a.said(), want)
		kit.Eq(t, "committed", rig.Committed(t, c, rig.TP("a", 0)), 999)
		if n := synced(); n > 4 {
			t.Errorf("the store was synced %d times", n)
		}
	})
}

// An invalid commit fails with its own error, wherever it is in the queue. The others succeed, and the last one wins.
func TestWrongAsynchronousCommitFailsAlone(t *testing.T) {
	for name, wrong := range map[string]struct {
		o   stream.Offsets
		err error
	}{
		"behind the end": {at(1001), stream.ErrOffsetOutOfRange},
		"no such topic":  {stream.Offsets{rig.TP("x", 0): {}}, stream.ErrUnknownTopic},
		"long metadata":  {stream.Offsets{rig.TP("a", 0): {Metadata: strings.Repeat("m", 4097)}}, stream.ErrMetadataTooLarge},
	} {
		for bad := range 5 {
			t.Run(fmt.Sprint(name, " ", bad), func(t *testing.T) {
				onBusyDisk(t, func(t *testing.T, c stream.Consumer, release func(), _ func() int64) {
					type said struct {
						n   int
						o   stream.Offsets
						err error
					}
					answers := make(chan said, 5)
					var os []stream.Offsets
					for i := range cap(answers) {
						o := at(int64(10 + i))
						if i == bad {
							o = wrong.o
						}
						os = append(os, o)
						c.CommitAsync(o, func(o stream.Offsets, err error) { answers <- said{i, o, err} })
					}
					synctest.Wait()
					release()
					last := int64(0)
					for i := range cap(answers) {
						s := <-answers
						kit.Eq(t, "number", s.n, i)
						kit.Eq(t, "offsets", s.o, os[i])
						if i == bad {
							kit.Is(t, s.err, wrong.err)
							continue
						}
						kit.Check(t, s.err)
						last = int64(10 + i)
					}
					kit.Eq(t, "committed", rig.Committed(t, c, rig.TP("a", 0)), last)
				})
			})
		}
	}
}

// A synchronous commit keeps its place between earlier and later asynchronous ones, whatever is in flight.
func TestCommitKeepsItsPlaceBetweenAsynchronousOnes(t *testing.T) {
	for before := range 3 {
		t.Run(fmt.Sprint(before, " before"), func(t *testing.T) {
			onBusyDisk(t, func(t *testing.T, c stream.Consumer, release func(), _ func() int64) {
				a := &answered{}
				for i := range before {
					c.CommitAsync(at(int64(10+i)), a.done(fmt.Sprint(i)))
				}
				ended := make(chan error, 2)
				go func() { ended <- c.CommitOffsets(t.Context(), at(20)) }()
				synctest.Wait()
				c.CommitAsync(at(5), a.done("after"))
				c.CommitAsync(at(3), a.done("last"))
				synctest.Wait()
				release()
				kit.Check(t, <-ended)
				synctest.Wait()
				kit.Eq(t, "answers", len(a.said()), before+2)
				kit.Eq(t, "committed", rig.Committed(t, c, rig.TP("a", 0)), 3)
			})
		})
	}
}

// An automatic commit that waits for the disk does not rewind an explicit commit made meanwhile (E4).
func TestAutomaticCommitOnItsWayDoesNotGoBack(t *testing.T) {
	for name, commit := range map[string]func(t *testing.T, m *rig.GroupMember) (ended chan error){
		"CommitAsync": func(_ *testing.T, m *rig.GroupMember) chan error {
			ended := make(chan error, 1)
			m.CommitAsync(at(8), func(_ stream.Offsets, err error) { ended <- err })
			return ended
		},
		"CommitOffsets": func(t *testing.T, m *rig.GroupMember) chan error {
			ended := make(chan error, 1)
			go func() { ended <- m.CommitOffsets(t.Context(), at(8)) }()
			return ended
		},
	} {
		t.Run(name, func(t *testing.T) {
			rig.OnSlowDisk(t, 1, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
				rig.Fill(t, eng, rig.TP("a", 0), 0, 10)
				m := rig.NewMember(t, eng, stream.ConsumerConfig{CommitInterval: time.Second})
				kit.Eq(t, "polled", rig.Poll(t, m, 5), rig.Numbers(0, 5))
				time.Sleep(time.Second)
				release := d.Hang()
				defer release()
				polled := make(chan error, 1)
				go func() {
					_, err := m.Poll(t.Context(), 1)
					polled <- err
				}()
				synctest.Wait() // 5, which waits for the disk
				ended := commit(t, m)
				synctest.Wait()
				release()
				kit.Check(t, <-ended)
				kit.Check(t, <-polled)
				kit.Eq(t, "committed", rig.Committed(t, m, rig.TP("a", 0)), 8)
			})
		})
	}
}

// Merged asynchronous commits report an unknown outcome as such. Any other error means that the commit had no effect
// (E4).
func TestAsynchronousCommitsSayThatTheirOutcomeIsUnknown(t *testing.T) {
	rig.OnSlowDisk(t, 1, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
		rig.Fill(t, eng, rig.TP("a", 0), 0, 10)
		m := rig.NewMember(t, eng, stream.ConsumerConfig{ManualCommit: true})
		m.PollOnce(t)
		rig.Failing(eng, d.Sim, "/meta/", vfs.OpSync)
		errs := make(chan error, 3)
		for i := range 3 {
			m.CommitAsync(at(int64(5+i)), func(_ stream.Offsets, err error) { errs <- err })
		}
		synctest.Wait()
		d.Inject(nil)
		time.Sleep(time.Minute)
		got := rig.Committed(t, m, rig.TP("a", 0))
		for i := range int64(3) {
			if err := <-errs; got == 5+i && !errors.Is(err, stream.ErrOutcomeUnknown) {
				t.Errorf("%d is committed, and the answer was: %v", got, err)
			}
		}
	})
}

// Asynchronous commits do not block, even if the disk hangs. They are written in call order. Each callback runs once,
// in that order, with the committed offsets. A synchronous commit comes after earlier ones.
func TestAsynchronousCommitsAreMadeInOrder(t *testing.T) {
	rig.OnSlowDisk(t, 1, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
		rig.Fill(t, eng, rig.TP("a", 0), 0, 20)
		c := rig.NewConsumer(t, eng, stream.ConsumerConfig{
			Group: "g", Topics: []string{"a"}, Reset: stream.ResetEarliest, ManualCommit: true,
		})
		release := d.Hang()
		defer release()
		a := &answered{}
		rig.WantDuration(t, "the calls", 0, func() {
			rig.Poll(t, c, 8)
			c.CommitAsync(nil, a.done("1"))
			c.CommitAsync(stream.Offsets{rig.TP("a", 0): {Offset: 99}}, a.done("2"))
			c.CommitAsync(stream.Offsets{rig.TP("a", 0): {Offset: 3}}, a.done("3"))
			c.CommitAsync(stream.Offsets{rig.TP("x", 0): {Offset: 3}}, a.done("4"))
			rig.Poll(t, c, 2)
			c.CommitAsync(nil, nil)
			c.CommitAsync(stream.Offsets{rig.TP("a", 0): {Offset: 6}}, func(stream.Offsets, error) { panic("on purpose") })
		})
		synctest.Wait()
		kit.Eq(t, "answers while the disk hangs", len(a.said()), 0)
		kit.Eq(t, "committed", rig.Committed(t, c, rig.TP("a", 0)), -1)
		short, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		rig.WantDuration(t, "a commit with a deadline", time.Second, func() {
			kit.Is(t, c.Commit(short), context.DeadlineExceeded)
		})
		time.AfterFunc(time.Second, release)
		kit.Check(t, c.CommitOffsets(t.Context(), stream.Offsets{rig.TP("a", 0): {Offset: 5}}))
		kit.Eq(t, "committed in the end", rig.Committed(t, c, rig.TP("a", 0)), 5)
		said := a.said()
		kit.Eq(t, "answers", len(said), 4)
		kit.Eq(t, "first", said[0], "1 8 <nil>")
		kit.Eq(t, "third", said[2], "3 3 <nil>")
		for i, want := range map[int]error{1: stream.ErrOffsetOutOfRange, 3: stream.ErrUnknownTopic} {
			if !strings.HasPrefix(said[i], fmt.Sprint(i+1)) || !strings.Contains(said[i], want.Error()) {
				t.Errorf("answer %d: %s", i+1, said[i])
			}
		}
		kit.Check(t, c.Close(t.Context()))
		c.CommitAsync(nil, a.done("5"))
		synctest.Wait()
		if said := a.said(); len(said) != 5 || !strings.Contains(said[4], stream.ErrClosed.Error()) {
			t.Errorf("after Close: %v", said)
		}
	})
}

// An asynchronous commit does not overtake one that waits on another goroutine.
func TestAsynchronousCommitDoesNotOvertake(t *testing.T) {
	rig.OnSlowDisk(t, 1, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
		rig.Fill(t, eng, rig.TP("a", 0), 0, 10)
		c := rig.NewConsumer(t, eng, stream.ConsumerConfig{
			Group: "g", Topics: []string{"a"}, Reset: stream.ResetEarliest, ManualCommit: true,
		})
		kit.Check(t, c.CommitOffsets(t.Context(), stream.Offsets{rig.TP("a", 0): {Offset: 10}})) // durable up to here
		rig.Fill(t, eng, rig.TP("a", 0), 10, 20)
		release := d.Hang()
		defer release()
		done := make(chan error)
		go func() { done <- c.CommitOffsets(t.Context(), stream.Offsets{rig.TP("a", 0): {Offset: 15}}) }()
		synctest.Wait()
		c.CommitAsync(stream.Offsets{rig.TP("a", 0): {Offset: 3}}, nil)
		synctest.Wait()
		release()
		kit.Check(t, <-done)
		synctest.Wait()
		kit.Eq(t, "committed", rig.Committed(t, c, rig.TP("a", 0)), 3)
	})
}

// Close waits for asynchronous commits, and their callbacks have run when it returns.
func TestCloseWaitsForAsynchronousCommits(t *testing.T) {
	rig.OnSlowDisk(t, 1, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
		rig.Fill(t, eng, rig.TP("a", 0), 0, 10)
		m := rig.NewMember(t, eng, stream.ConsumerConfig{})
		m.PollOnce(t)
		m.PollOnce(t)
		release := d.Hang()
		defer release()
		a := &answered{}
		m.CommitAsync(stream.Offsets{rig.TP("a", 0): {Offset: 4}}, a.done("1"))
		time.AfterFunc(time.Second, release)
		rig.WantDuration(t, "close", time.Second, func() { kit.Check(t, m.Close(t.Context())) })
		kit.Eq(t, "answers", a.said(), []string{"1 4 <nil>"})
		kit.Eq(t, "committed", rig.GroupOf(t, eng).Offsets[rig.TP("a", 0)].Offset, 10)
	})
}

// An automatic commit never rewinds a commit that was in flight when it became due (E4).
func TestAutomaticCommitDoesNotGoBackBehindAnAsynchronousOne(t *testing.T) {
	for _, how := range []string{"poll", "close"} {
		t.Run(how, func(t *testing.T) {
			rig.OnSlowDisk(t, 1, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
				rig.Fill(t, eng, rig.TP("a", 0), 0, 10)
				m := rig.NewMember(t, eng, stream.ConsumerConfig{CommitInterval: time.Second})
				kit.Eq(t, "polled", rig.Poll(t, m, 8), rig.Numbers(0, 8))
				release := d.Hang()
				defer release()
				m.CommitAsync(nil, nil) // 8, which waits for the disk
				kit.Check(t, m.Seek(rig.TP("a", 0), 2))
				kit.Eq(t, "polled", rig.Poll(t, m, 1), rig.Numbers(2, 3))
				time.Sleep(2 * time.Second)
				time.AfterFunc(time.Second, release)
				if how == "poll" {
					rig.Poll(t, m, 1)
				} else {
					kit.Check(t, m.Close(t.Context()))
				}
				synctest.Wait()
				kit.Eq(t, "committed", rig.GroupOf(t, eng).Offsets[rig.TP("a", 0)].Offset, 8)
			})
		})
	}
}

// Asynchronous commits that are written together all report an unknown outcome of that write.
func TestAsynchronousCommitsShareAnUnknownOutcome(t *testing.T) {
	rig.OnSlowDisk(t, 1, func(t *testing.T, d *rig.SlowDisk, eng *stream.Engine) {
		rig.Fill(t, eng, rig.TP("a", 0), 0, 10)
		c := rig.NewConsumer(t, eng, stream.ConsumerConfig{Group: "g", ManualCommit: true})
		errs := make(chan error, 3)
		release := d.Hang()
		defer release()
		c.CommitAsync(at(1), func(_ stream.Offsets, err error) { rig.Report(t, err) })
		synctest.Wait() // the first commit waits for its records, and the others wait behind it
		for i := range cap(errs) {
			c.CommitAsync(at(int64(2+i)), func(_ stream.Offsets, err error) { errs <- err })
		}
		var firstIsStored atomic.Bool
		d.Inject(func(op vfs.Op) error {
			switch {
			case !strings.Contains(op.Name, "/meta/"):
			case op.Kind == vfs.OpSync:
				firstIsStored.Store(true)
			case op.Kind == vfs.OpWrite && firstIsStored.Load():
				return syscall.EIO
			}
			return nil
		})
		release()
		time.Sleep(time.Second)
		d.Inject(nil)
		time.Sleep(time.Minute)
		kit.Eq(t, "callbacks", len(errs), cap(errs))
		for range cap(errs) {
			kit.Is(t, <-errs, stream.ErrOutcomeUnknown)
		}
	})
}
