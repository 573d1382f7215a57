package queue

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// deadLetters returns the values in the dead-letter topic, each with its added headers.
func (f *fixture) deadLetters() (all []string) {
	f.engine.mu.Lock()
	defer f.engine.mu.Unlock()
	for _, c := range f.engine.copies {
		text := string(c.Value)
		for _, h := range c.Errors {
			text += fmt.Sprintf(" %s=%s", strings.TrimPrefix(h.Key, "__dlq.errors."), h.Value)
		}
		all = append(all, text)
	}
	return all
}

func TestFailedCopyIsTriedAgain(t *testing.T) {
	errRefused := errors.New("the topic refuses")
	for _, crash := range []bool{false, true} {
		withQueue(t, meta.Queue{MaxAttempts: 5, DeadLetter: "dead"}, 2, func(f *fixture) {
			f.engine.change(func() { f.engine.copyErr = errRefused })
			leases := f.take("0/1", "1/1")
			acks := []lease.Ack{{Lease: leases[0]}, {Lease: leases[1], Type: lease.Reject, Reason: "bad"}}
			f.answer(acks...)
			f.wantError(f.queue.AwaitCopies(f.Context(), acks), errRefused)
			kit.Eq(f, "dead", f.dead(), []string{"1: bad"})
			kit.Eq(f, "copies owed", f.describe().Partitions[0].CopiesOwed, 1)

			kit.Check(f, f.queue.Flush(f.Context()))
			f.engine.change(func() { f.engine.copyErr = nil })
			if crash { // the next process does not wait for the backoff
				f.crash()
				synctest.Wait()
			} else {
				time.Sleep(time.Minute)
			}
			kit.Eq(f, "dead", f.dead(), []string{"1: bad"})
			kit.Eq(f, "dead letters", f.deadLetters(),
				[]string{"job 1 topic=jobs partition=0 offset=1 group=q delivery.count=1 message=bad"})
		})
	}
}

// The store closes or fails between an acknowledgement and the wait for its copy.
func TestWaitForACopyWithoutTheStore(t *testing.T) {
	for _, cause := range []error{kafka.ErrClosed, kafka.ErrMetaFailed} {
		withQueue(t, meta.Queue{MaxAttempts: 5, DeadLetter: "dead"}, 1, func(f *fixture) {
			f.engine.change(func() { f.engine.copyErr = errors.New("the topic refuses") })
			ack := lease.Ack{Lease: f.take("0/1")[0], Type: lease.Reject}
			f.answer(ack)
			f.coordinator.Close()
			if cause == kafka.ErrMetaFailed {
				f.store.Fail(errors.New("the disk is gone"))
			}
			f.close()
			f.queue.partition(jobs).Topic.Jobs.DropCaches()
			err := f.queue.AwaitCopies(f.Context(), []lease.Ack{ack})
			f.wantError(err, cause)
			f.wantError(err, kafka.ErrOutcomeUnknown)
			f.start(false)
		})
	}
}

func TestScanWaitsForTheCopiesOfPartitionsThatItLoads(t *testing.T) {
	withQueue(t, meta.Queue{MaxAttempts: 5, DeadLetter: "dead"}, 1, func(f *fixture) {
		f.engine.change(func() { f.engine.copyErr = errors.New("the topic refuses") })
		f.answer(lease.Ack{Lease: f.take("0/1")[0], Type: lease.Reject})
		f.second.add(record{})
		f.answer(lease.Ack{Lease: f.take("jobs1:0/1")[0], Type: lease.Reject})
		f.close()

		// The copier ends a step while the scan waits for the first partition, and pauses.
		f.engine.change(func() { f.engine.copyErr = nil })
		f.start(false)
		f.log.syncTime = time.Millisecond
		f.log.write(record{})
		kit.Eq(f, "dead jobs", len(f.dead()), 2)
		synctest.Wait()
		kit.Eq(f, "dead letters", len(f.deadLetters()), 2)
	})
}

// A job is brought back while it is copied, and dies again at the same time and attempt.
func TestSecondDeathDuringACopy(t *testing.T) {
	withQueue(t, meta.Queue{MaxAttempts: 5, DeadLetter: "dead"}, 1, func(f *fixture) {
		f.engine.copyTime = time.Second
		rejectAtOnce := func(reason string) {
			kit.Check(f, f.queue.Flush(f.Context()))
			kit.Must(f.member.Acknowledge(lease.Ack{Lease: f.take("0/1")[0], Type: lease.Reject, Reason: reason}))(f)
			kit.Check(f, f.queue.Flush(f.Context()))
			synctest.Wait()
		}
		rejectAtOnce("first")
		f.locked(func(p *ledger.Partition) {
			job := kit.Must(p.Table.Get(0))(f)
			kit.Must(p.Apply(job, job, rules.Event{Kind: rules.RanNow}))(f)
		})
		rejectAtOnce("second")
		time.Sleep(time.Minute)
		kit.Contains(f, fmt.Sprint(f.deadLetters()), "message=first", "message=second")
	})
}
