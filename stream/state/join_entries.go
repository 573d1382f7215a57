package state

import (
	"context"
	"iter"
	"time"

	"github.com/runnelmq/runnel/internal/base/exactjson"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/stream"
)

// join is a Join on encoded values, so it is compiled only once. Each value is an entry of its own in tables and timers.
type join struct {
	processor     *Processor
	name          string
	within, grace time.Duration
	left, right   *joinSide
	// report calls the handler. The side without a value is nil.
	report func(ctx context.Context, tx *Tx, key string, left, right *joinValue) error
}

type joinSide struct {
	join            *join
	other           *joinSide
	reportsUnpaired bool
	fields          exactjson.Names // of its values; they are stored under the name of expiries, which has a timer for each value

	// values has the values that wait for partners, by form.JoinKey.
	values Table[[]byte]
	// expiries delete the values. They run no code of the application, so a dead letter cannot leave a value behind.
	expiries Timer[[]byte]
	// unpaired has a copy of each value that is to be reported unless a partner comes.
	unpaired Timer[[]byte]
	// closed has at closedKey the latest time, in ms, that a partner of a deleted value could have. It keeps such partners late if Grace
	// is raised.
	closed Table[int64]
}

// closedKey is no result of Key, so that no Erase of a person reaches it.
const closedKey = "\x01"

type joinValue struct {
	at      time.Time
	encoded []byte
}

func newJoin(p *Processor, name string, within, grace time.Duration) *join {
	j := &join{processor: p, name: name, within: within, grace: grace}
	j.left = j.newSide("left")
	j.right = j.newSide("right")
	j.left.other, j.right.other = j.right, j.left
	return j
}

// newSide puts the wait into the timers' Grace, and not into their times, so that new settings apply to stored values.
func (j *join) newSide(side string) *joinSide {
	name := j.name + form.JoinMark + side
	return &joinSide{
		join:     j,
		values:   Table[[]byte]{Name: name, Codec: stream.BytesCodec()},
		expiries: Timer[[]byte]{Name: name, Grace: j.wait(), Codec: stream.BytesCodec()},
		unpaired: Timer[[]byte]{Name: name + " unpaired", Grace: j.wait(), Codec: stream.BytesCodec()},
		closed:   Table[int64]{Name: name + form.JoinClosed, Codec: stream.IntegerCodec[int64]()},
	}
}

// wait is how long after its time a value is deleted. Within and Grace both include their last millisecond.
func (j *join) wait() time.Duration { return j.within + j.grace + time.Millisecond }

// handleTimers lets the expiries fire first, so that no value finds a partner after it was reported as unpaired.
func (j *join) handleTimers() {
	j.left.expiries.handle(j.processor, j.left.fields, j.left.expire)
	j.right.expiries.handle(j.processor, j.right.fields, j.right.expire)
	j.left.unpaired.Handle(j.processor, j.left.reportUnpaired)
	j.right.unpaired.Handle(j.processor, j.right.reportUnpaired)
}

// add is JoinSide.Add. It makes all its changes before it calls the handler, which may add to the same join.
func (s *joinSide) add(ctx context.Context, tx *Tx, key string, value joinValue) error {
	j := s.join
	if tx.hasPassed(value.at.Add(j.grace+time.Millisecond)) || s.other.isClosedFor(tx, value.at) {
		tx.noteLate("join "+kafka.Printable(j.name), key, value.at)
	}

	var partners []joinValue
	for entry, encoded := range s.other.scan(tx, entriesBetween(key, value.at.Add(-j.within), value.at.Add(j.within))) {
		_, at, _ := form.SplitJoinKey(entry)
		partners = append(partners, joinValue{at, encoded})
		s.other.unpaired.Stop(tx, entry)
	}

	isUnpaired := s.reportsUnpaired && len(partners) == 0
	switch {
	case !tx.hasPassed(value.at.Add(j.wait())):
		s.keep(tx, key, value, isUnpaired)
	case isUnpaired:
		// Its wait is over. From a timer, a handler that adds it to a closed window would be stuck on ErrLate.
		return s.report(ctx, tx, key, &value, nil)
	}
	for i := range partners {
		if err := s.report(ctx, tx, key, &value, &partners[i]); err != nil {
			return err
		}
	}
	return nil
}

func (s *joinSide) keep(tx *Tx, key string, value joinValue, isUnpaired bool) {
	entry := s.freeEntry(tx, key, value.at)
	s.values.Put(tx, entry, value.encoded)
	s.expiries.Set(tx, entry, value.at, nil)
	if isUnpaired {
		s.unpaired.Set(tx, entry, value.at, value.encoded)
	}
}

// freeEntry returns the form.JoinKey for a further value of a key and a time.
func (s *joinSide) freeEntry(tx *Tx, key string, at time.Time) string {
	first := form.JoinKey(key, at, 0)
	if _, isTaken := s.values.Get(tx, first); isTaken {
		for last := range s.scan(tx, entriesBetween(key, at, at).Reversed()) {
			_, _, number := form.SplitJoinKey(last)
			return form.JoinKey(key, at, number+1)
		}
	}
	return first
}

// scan yields the values in a range from entriesBetween. It skips those of a longer key, whose raw bytes could put it into the range.
func (s *joinSide) scan(tx *Tx, entries Range) iter.Seq2[string, []byte] {
	return func(yield func(string, []byte) bool) {
		for entry, encoded := range s.values.Scan(tx, entries) {
			if len(entry) == len(entries.From) && !yield(entry, encoded) {
				return
			}
		}
	}
}

func (s *joinSide) isClosedFor(tx *Tx, partnerAt time.Time) bool {
	closed, ok := s.closed.Get(tx, closedKey)
	return ok && partnerAt.UnixMilli() <= closed
}

func (s *joinSide) expire(_ context.Context, tx *Tx, due Due[[]byte]) error {
	s.values.Delete(tx, due.Key)
	if lastPartnerAt := due.At.Add(s.join.within); !s.isClosedFor(tx, lastPartnerAt) {
		s.closed.Put(tx, closedKey, lastPartnerAt.UnixMilli())
	}
	return nil
}

func (s *joinSide) reportUnpaired(ctx context.Context, tx *Tx, due Due[[]byte]) error {
	if !s.reportsUnpaired { // an earlier version of the program has set the timer
		return nil
	}
	key, at, _ := form.SplitJoinKey(due.Key)
	return s.report(ctx, tx, key, &joinValue{at, due.Value}, nil)
}

func (s *joinSide) report(ctx context.Context, tx *Tx, key string, own, partner *joinValue) error {
	if s == s.join.left {
		return s.join.report(ctx, tx, key, own, partner)
	}
	return s.join.report(ctx, tx, key, partner, own)
}

// entriesBetween includes both times.
func entriesBetween(key string, first, last time.Time) Range {
	return Range{From: form.JoinKey(key, first, 0), To: form.JoinKey(key, last.Add(time.Millisecond), 0)}
}
