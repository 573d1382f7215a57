package bound

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/kafka"
)

// askBackoff gives the pauses between the questions about one topic.
var askBackoff = kafka.Backoff{First: 10 * time.Millisecond, Longest: 500 * time.Millisecond}

// Turns lets one of Runnel's own loops wait for room between its attempts, since it cannot wait long within one. It outlasts the loop's
// transactions and producers, which get it in their Terms.
//
//  1. A bound refuses a record. Its topic is now among Refused.
//  2. The loop calls Ask until that reports true. It writes nothing for that, and has a place in the line from the first call on.
//  3. Its records for the topic now pass all bounds. It writes them, and calls Done.
//
// The zero value is ready, and safe for concurrent use.
type Turns struct {
	mu struct {
		sync.Mutex
		topics map[string]*refusedTopic
	}
}

// refusedTopic is a topic in which the loop waits. A turn in one of its lines is enough, as a transaction is checked once for a topic.
type refusedTopic struct {
	asks      map[line]func(context.Context) error
	refusedAt time.Time
	asked     int
	askAt     time.Time // when to ask again
	isNew     bool      // see NewlyRefused
	hasTurn   bool
	isInUse   bool // the last Ask has reported true
}

// line is where a record was refused: at gates in this process, or else in a partition of a server.
type line struct {
	gates     *Set
	partition int32
}

func (t *Turns) noteRefusal(topic string, where line, ask func(context.Context, PlaceID) error) {
	if t == nil {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.mu.topics == nil {
		t.mu.topics = map[string]*refusedTopic{}
	}
	if t.mu.topics[topic] == nil {
		t.mu.topics[topic] = &refusedTopic{asks: map[line]func(context.Context) error{}, refusedAt: time.Now()}
	}
	t.mu.topics[topic].isNew = true
	if asks := t.mu.topics[topic].asks; asks[where] == nil {
		id := NewPlaceID()
		asks[where] = func(ctx context.Context) error { return ask(ctx, id) }
	}
}

// lets reports whether records for a topic pass because of a turn. t may be nil.
func (t *Turns) lets(topic string) bool {
	if t == nil {
		return false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	refused := t.mu.topics[topic]
	return refused != nil && refused.isInUse
}

// Refused returns the topics that have refused a record, until Done.
func (t *Turns) Refused() []string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Sorted(maps.Keys(t.mu.topics))
}

// NewlyRefused returns those of Refused that have refused a record since the last call.
func (t *Turns) NewlyRefused() (topics []string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for topic, refused := range t.mu.topics {
		if refused.isNew {
			refused.isNew = false
			topics = append(topics, topic)
		}
	}
	return topics
}

// Ask reports whether the loop should now write to all of some topics. A turn in one of them keeps until the others have theirs, and
// lets no record pass meanwhile. If a topic's bound cannot be asked, the loop should write too: that attempt meets the cause.
func (t *Turns) Ask(ctx context.Context, topics ...string) bool {
	mayWrite := true
	for _, topic := range topics {
		mayWrite = t.askIn(ctx, topic) && mayWrite
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, topic := range topics {
		if refused := t.mu.topics[topic]; refused != nil {
			refused.isInUse = mayWrite && refused.hasTurn
		}
	}
	return mayWrite
}

// askIn reports whether the wait for one topic is over. It asks the bounds only if that is due.
func (t *Turns) askIn(ctx context.Context, topic string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	refused := t.mu.topics[topic]
	if refused == nil || refused.hasTurn {
		return true
	}
	if time.Now().Before(refused.askAt) {
		return false
	}
	refused.asked++
	refused.askAt = time.Now().Add(askBackoff.After(refused.asked))
	asks := slices.Collect(maps.Values(refused.asks))

	t.mu.Unlock()
	err := askEach(ctx, asks)
	t.mu.Lock()
	switch {
	case err == nil:
		refused.hasTurn = true
	case errors.Is(err, kafka.ErrFull), ctx.Err() != nil:
		return false
	case time.Since(refused.refusedAt) < askBackoff.Longest: // a bound that refuses and cannot be asked must not make the loop spin
		return false
	default:
		delete(t.mu.topics, topic)
	}
	return true
}

// askEach returns the first answer that is no refusal, or else the last.
func askEach(ctx context.Context, asks []func(context.Context) error) (err error) {
	for _, ask := range asks {
		if err = ask(ctx); !errors.Is(err, kafka.ErrFull) {
			break
		}
	}
	return err
}

// Shorten returns a pause that ends no later than when Ask is due for one of some topics.
func (t *Turns) Shorten(pause time.Duration, topics ...string) time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, topic := range topics {
		if refused := t.mu.topics[topic]; refused != nil && !refused.hasTurn {
			pause = min(pause, time.Until(refused.askAt))
		}
	}
	return pause
}

// Await calls Ask until that reports true, a time has passed, or ctx ends.
func (t *Turns) Await(ctx context.Context, limit time.Duration, topics ...string) bool {
	end := time.Now().Add(limit)
	for !t.Ask(ctx, topics...) {
		left := time.Until(end)
		if left <= 0 || ctx.Err() != nil {
			return false
		}
		chans.Sleep(ctx, t.Shorten(min(left, askBackoff.Longest), topics...))
	}
	return true
}

// Done ends the turns and the waits in some topics, whose records have been written, or no longer need room.
func (t *Turns) Done(topics ...string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, topic := range topics {
		delete(t.mu.topics, topic)
	}
}
