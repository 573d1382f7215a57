package queue

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/query"
	"github.com/runnelmq/runnel/internal/queue/wait"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// waitForFirst starts a call of Wait for the first job of f.log.
func (f *fixture) waitForFirst(ctx context.Context) <-chan error {
	result := make(chan error, 1)
	go func() {
		_, err := f.queue.Waits.Wait(ctx, wait.Ticket{At: &ledger.Place{TopicPartition: jobs}})
		result <- err
	}()
	synctest.Wait()
	return result
}

func TestWaitEndsWithItsContext(t *testing.T) {
	withQueue(t, meta.Queue{}, 1, func(f *fixture) {
		ctx, cancel := context.WithTimeout(f.Context(), time.Second)
		defer cancel()
		f.wantError(<-f.waitForFirst(ctx), context.DeadlineExceeded)
		kit.Eq(f, "watches", f.queue.Waits.Len(), 0)
	})
}

func TestWaitReturnsNoEndThatIsNotDurable(t *testing.T) {
	withQueue(t, meta.Queue{}, 1, func(f *fixture) {
		l := f.take("0/1")[0]
		result := f.waitForFirst(f.Context())
		defer f.failStore()()
		kit.Must(f.member.Acknowledge(lease.Ack{Lease: l}))(f)
		f.wantError(<-result, kafka.ErrMetaFailed)
	})
}

func TestWaitForAJobOfASpan(t *testing.T) {
	withQueue(t, meta.Queue{}, 3, func(f *fixture) {
		result := f.waitForFirst(f.Context())
		f.log.change(func() { f.log.start = 3 })
		f.wantError(<-result, kafka.ErrUnknownJob)
	})
}

// The history orders a job by when it was cancelled, however long its handler goes on.
func TestJobThatIsCancelledInWorkEndsAtOnce(t *testing.T) {
	withQueue(t, meta.Queue{KeepFinished: time.Hour}, 0, func(f *fixture) {
		f.log.add(withID)
		slow := f.take("0/1")
		f.cancel(query.Filter{})
		time.Sleep(time.Second)
		f.log.add(withID)
		f.wantDrained("1/1")
		time.Sleep(time.Second)
		f.accept(slow...)
		kit.Eq(f, "the last job", kit.Must(f.queue.Reader.Get(f.Context(), withID.id))(f).Status.Offset, 1)
	})
}
