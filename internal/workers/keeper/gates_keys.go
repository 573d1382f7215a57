package keeper

import (
	"context"
	"errors"
	"maps"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/bound"
	"github.com/runnelmq/runnel/internal/kafka"
)

// remoteKeys is the part of a remoteGate that measures for its bound.KeyGate. One call runs at a time, and the next carries all questions
// that have come meanwhile. So a thousand keys that wait cost no more calls than a few. The lock of the remoteGate guards it.
type remoteKeys struct {
	workers       int // that set the bound, which may not apply before they run
	running, next *keyQuestion
	// limit and full are what producers go by without an answer. full has the keys that were at the limit.
	limit int64
	full  map[int64]bool
}

// keyQuestion is one call, with the producers that wait for it.
type keyQuestion struct {
	call     keyRoomCall
	askedAt  time.Time
	answered chan struct{} // closed when call has its results, or err is set
	err      error
}

// measureKeys implements bound.KeyConfig.Measure. Without an answer, a key that was full stays so, and any other has room. It fails only
// if ctx ends while it waits.
func (r *remoteGate) measureKeys(ctx context.Context, asked bound.KeyQuery) (bound.KeyReading, error) {
	question, deadline := r.addQuestion(asked)
	if question != nil {
		chans.SleepUnless(ctx, time.Until(deadline), question.answered)
		if chans.IsClosed(question.answered) && question.err == nil {
			return question.call.reading, nil
		}
		if err := kafka.ContextError(ctx); err != nil {
			return bound.KeyReading{}, err
		}
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	keys := &r.mu.keys
	reading := bound.KeyReading{HoldsFor: boundedAge}
	if !r.isInUse() {
		return reading, nil
	}
	reading.Limit = keys.limit
	reading.Open = map[int64]int64{}
	for key := range keys.full {
		reading.Open[key] = keys.limit
	}
	return reading, nil
}

// addQuestion has a call ask that begins after now, and returns until when to wait for it. It returns nil if the client does not use the
// queue, or if the running call is overdue.
func (r *remoteGate) addQuestion(asked bound.KeyQuery) (_ *keyQuestion, deadline time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	keys := &r.mu.keys
	deadline = time.Now().Add(answerPatience)
	if keys.running != nil {
		deadline = keys.running.askedAt.Add(answerPatience)
	}
	if !r.isInUse() || !time.Now().Before(deadline) {
		return nil, deadline
	}

	if keys.next == nil {
		keys.next = &keyQuestion{answered: make(chan struct{})}
	}
	question := keys.next
	query := &question.call.asked
	query.Keys = append(query.Keys, asked.Keys...)
	query.Awaited = append(query.Awaited, asked.Awaited...)
	query.Place = r.place
	query.ListsCrowded = query.ListsCrowded || asked.ListsCrowded
	if keys.running == nil {
		r.startNextQuestion()
	}
	return question, deadline
}

// startNextQuestion needs mu.
func (r *remoteGate) startNextQuestion() {
	keys := &r.mu.keys
	keys.running = keys.next
	keys.next = nil
	if question := keys.running; question != nil {
		question.askedAt = time.Now()
		question.call.refused = r.takeUnreported()
		go r.askForKeys(question)
	}
}

// askForKeys makes one call, which ends at the latest when the client closes.
func (r *remoteGate) askForKeys(question *keyQuestion) {
	question.err = r.client.try(context.Background(), r.queue, &question.call)
	if errors.Is(question.err, kafka.ErrUnknownGroup) { // the queue has been deleted
		question.call.reading = bound.KeyReading{}
		question.err = nil
	}
	question.call.reading.HoldsFor = boundedAge

	r.mu.Lock()
	defer r.mu.Unlock()
	keys := &r.mu.keys
	if question.err == nil {
		keys.remember(&question.call.reading)
	}
	if question.err == nil && keys.limit == 0 && keys.workers == 0 {
		r.keyGate.Switch(false)
	}
	close(question.answered)
	r.startNextQuestion()
}

// remember notes the keys that an answer shows as full, and forgets those that it shows to have room.
func (k *remoteKeys) remember(reading *bound.KeyReading) {
	if k.full == nil || reading.Limit != k.limit || reading.Others < reading.Limit {
		k.full = map[int64]bool{}
	}
	k.limit = reading.Limit
	const maxRemembered = 10_000
	for key, open := range reading.Open {
		k.full[key] = open >= reading.Limit && len(k.full) < maxRemembered
	}
	maps.DeleteFunc(k.full, func(_ int64, isFull bool) bool { return !isFull })
}
