package stream

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
)

// closer is a producer, a consumer or a queue.
type closer interface {
	// insideCallback reports whether the caller runs in a callback that Close would wait for.
	insideCallback() bool
	// kill ends all calls, and waits for nothing.
	kill()
}

// Close shuts the engine down in this order:
//
//  1. It closes the queues, whose handlers get up to Options.CloseTimeout.
//  2. Within another CloseTimeout it flushes the producers and closes the consumers, one after the other. If a consumer takes
//     more than a second, Close moves on to the next.
//  3. It closes the producers, which get a last CloseTimeout unless the flush has run out of time. Records that are left
//     fail with ErrClosed, and open transactions are aborted.
//  4. It makes everything durable and unlocks the directory. With Options.Remote it first uploads the last changes, within
//     another CloseTimeout, which lets a standby take over at once. If the store is down, Close gives up within seconds, provided
//     that the next start can upload the changes. That is the case if there is neither Remote.Sync nor a standby, and Open did
//     not restore the directory.
//
// Closing a consumer commits its finished records, which those of its last Poll are not; see Consumer.Close.
//
// Close is idempotent, and may be called from a callback. It waits for calls that are running, but gives up on a callback a few
// seconds after the step's timeout. The error says what was not finished. If step 4 was not finished, the next Open has to
// recover. After Events.TakenOver, Close returns an error unless the other instance has all data.
func (e *Engine) Close() error {
	e.mu.Lock()
	first := !e.mu.closed
	e.mu.closed = true
	clients := slices.Collect(maps.Keys(e.mu.clients))
	e.mu.Unlock()
	consumers, producers := clientsOfType[*consumer](clients), clientsOfType[*producer](clients)
	if usercode.Unwinding() {
		for _, c := range consumers {
			c.closedByPanic.Store(true)
		}
	}
	if !first {
		awaited := e.events.IsCurrent() || e.logs.IsCurrent() || slices.ContainsFunc(clients, closer.insideCallback)
		if awaited { // the first Close waits for the caller
			return e.errIfKilled()
		}
		<-e.ended
		return cmp.Or(e.errIfKilled(), e.errIfNotHandedOver())
	}
	close(e.closing)
	defer close(e.ended)
	defer e.processors.CloseCopies()

	e.closeQueues(clientsOfType[*queueClient](clients))
	ctx, cancel := e.closeContext(context.Background())
	defer cancel()
	flushAll(ctx, producers) // output is written before its input is committed
	flushed := ctx.Err() == nil
	errs := []error{usercode.CloseInTurn(ctx, consumers, (*consumer).insideCallback, (*consumer).close)}
	if flushed { // a listener may have produced more, and another may have used up the time
		ctx, cancel = e.closeContext(context.Background())
		defer cancel()
	}
	errs = append(errs, usercode.CloseAll(ctx, producers, (*producer).insideCallback, (*producer).Close), e.b.Close())
	if e.fs != nil {
		errs = append(errs, e.fs.Close())
	}
	usercode.Await(ctx, e.events.Done())
	usercode.Await(ctx, e.logs.Done())
	return errors.Join(errs...)
}

// callUnlessClosing calls fn, which is user code, and logs a panic. It stops waiting for fn when Close begins, and does not call
// fn after that. Use it inside an operation that Close waits for, so that fn cannot block Close.
func (e *Engine) callUnlessClosing(fn func()) {
	if chans.IsClosed(e.closing) {
		return
	}
	select {
	case <-usercode.Go(func() { e.callRecovering(fn) }):
	case <-e.closing:
	}
}

var errCloseTimeout = fmt.Errorf("%w: Options.CloseTimeout has passed", kafka.ErrTimeout)

// closeContext returns a context that outlives ctx and ends after Options.CloseTimeout. Its timer is not on the wheel,
// which stops when the engine closes.
func (e *Engine) closeContext(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeoutCause(client.WithoutGrace(context.WithoutCancel(ctx)), e.o.CloseTimeout, errCloseTimeout)
}

func clientsOfType[T closer](clients []closer) (found []T) {
	for _, c := range clients {
		if typed, ok := c.(T); ok {
			found = append(found, typed)
		}
	}
	return found
}

// flushAll sends the producers' records. It ignores errors, because each producer's Close reports what was not sent.
func flushAll(ctx context.Context, producers []*producer) {
	var all sync.WaitGroup
	for _, p := range producers {
		all.Go(func() { _ = p.awaitBatches(ctx) })
	}
	all.Wait()
}
