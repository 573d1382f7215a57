package mail

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/bound"
	"github.com/runnelmq/runnel/internal/kafka"
)

// Only the queue knows whether a letter starts a job, and only the sender's process can wait for room. So the queue takes the room that it
// knows of, and otherwise refuses the letter. The sender then passes its own gates, as for Enqueue, and sends the letter again.

// Admission says how the job that a letter starts meets the bounds. The numbers are sent to other processes.
type Admission int8

const (
	// AwaitsRoom and FailsWhenFull are the choices of a program. SendWithin turns them into the other two.
	AwaitsRoom Admission = iota
	FailsWhenFull
	// TakesKnownRoom neither measures nor waits.
	TakesKnownRoom
	// IsAdmitted has passed the sender's gates.
	IsAdmitted
)

var errNoKnownRoom = fmt.Errorf("%w for the job that the message would start", kafka.ErrFull)

var oneJob = bound.Load{Records: 1, Bytes: 1}

// TakeRoom counts the letter's start at the gates of its topic, which may be nil. It may be called under the queue's lock.
// Errors: kafka.ErrFull.
func (l *Letter) TakeRoom(gates *bound.Set) (bound.Ticket, error) {
	if gates == nil {
		return bound.Ticket{}, nil
	}
	if l.Admission == IsAdmitted {
		return gates.Force(oneJob), nil
	}
	if l.Start.Key != nil && gates.BoundsKeys() { // only a sender's gates judge keys
		return bound.Ticket{}, errNoKnownRoom
	}
	ticket, ok := gates.Take(oneJob)
	if !ok {
		return ticket, errNoKnownRoom
	}
	return ticket, nil
}

// resendInterval is how often a letter that waits for room is offered again. Its id may have got a job, which may wait for the letter.
const resendInterval = time.Second

// SendWithin calls send until the queue takes the letter or fails for another reason than its bounds. gatesOf returns the sender's gates
// of a topic, or nil. Errors: those of send and of bound.Caller.AdmitWithKey.
func (l Letter) SendWithin(ctx context.Context, gatesOf func(topic string) *bound.Set, send func(Letter) error) error {
	if l.Start == nil || l.Admission >= TakesKnownRoom {
		return send(l)
	}
	var caller bound.Caller
	caller.Init(ctx, l.Admission == FailsWhenFull, func() bool { return false }, func() {})
	l.Admission = TakesKnownRoom
	offerErr := send(l)
	if !errors.Is(offerErr, kafka.ErrFull) {
		return offerErr
	}

	if gates := gatesOf(l.Start.Topic); gates != nil {
		waiting, endWait := context.WithCancel(ctx)
		var offers sync.WaitGroup
		offers.Go(func() {
			defer endWait()
			for errors.Is(offerErr, kafka.ErrFull) && chans.Sleep(waiting, resendInterval) {
				offerErr = send(l)
			}
		})
		ticket, err := caller.AdmitWithKey(waiting, gates, l.Start.Topic, l.Start.Key, oneJob, nil)
		defer ticket.Settle()
		endWait()
		offers.Wait()

		hadNoEffect := offerErr != nil && !errors.Is(offerErr, kafka.ErrOutcomeUnknown)
		switch {
		case err != nil && hadNoEffect && ctx.Err() != nil:
			return err
		case !errors.Is(offerErr, kafka.ErrFull):
			return offerErr
		case err != nil:
			return err
		}
	}
	l.Admission = IsAdmitted
	return send(l)
}
