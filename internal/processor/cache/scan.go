package cache

import (
	"strings"

	"github.com/cockroachdb/pebble/v2"
)

// ScanBytes ends a Scan before its limit, so that large values take little memory.
const ScanBytes = 1 << 20

// scanner yields the pairs in a span of a snapshot. It merges the buffer with pebble, and jumps over the gaps.
type scanner struct {
	snapshot *snapshot
	part     Span   // what is being read, up to the next gap; empty: nothing is
	rest     Span   // what comes after part
	last     string // the last key that part has yielded, or ""

	changes cursor
	// stored is where pebble's iterator is. At pebble.IterAtLimit it must move before it has a key.
	stored  pebble.IterValidityState
	isFirst bool   // it has not moved in this part
	limit   []byte // scratch for moveStored
}

func (s *snapshot) scan(span Span, limit int) (pairs []Pair, rest Span, _ error) {
	if span.IsEmpty() || span != s.resumesAt {
		s.scanner.part = Span{}
		s.scanner.rest = span
	}
	s.resumesAt = Span{}
	for size := 0; ; {
		pair, err := s.scanner.next()
		if pair.Value == nil {
			return pairs, Span{}, err
		}
		if pairs == nil {
			pairs = make([]Pair, 0, min(limit, longestScan))
		}
		pairs = append(pairs, pair)
		size += len(pair.Key) + len(pair.Value)
		if len(pairs) == limit || size >= ScanBytes {
			s.resumesAt = span.After(pair.Key)
			return pairs, s.resumesAt, nil
		}
	}
}

// next returns the next pair, which is zero at the end. If the way there was long, it notes that as a gap.
func (sc *scanner) next() (pair Pair, err error) {
	s := sc.snapshot
	began := s.steps
	var passed []Span // without a value, and not known as gaps
	for pair.Value == nil && (!sc.part.IsEmpty() || sc.openPart()) {
		if pair, err = sc.nextInPart(); err != nil {
			return Pair{}, err
		}
		isLong := s.steps-began >= leastGapSteps
		mayGetLong := pair.Value == nil && !sc.rest.IsEmpty()
		if isLong || mayGetLong {
			passed = append(passed, sc.part.between(sc.last, pair.Key))
		}
		sc.last = pair.Key
		if pair.Value == nil {
			sc.part = Span{}
		}
	}
	if s.steps-began >= leastGapSteps {
		for _, span := range passed {
			s.noteGap(span)
		}
	}
	return pair, nil
}

// openPart begins to read the next part that is no gap. It reports false if there is none.
func (sc *scanner) openPart() bool {
	s := sc.snapshot
	for !sc.rest.IsEmpty() {
		part, isGap := s.gaps.Lead(sc.rest)
		sc.rest = sc.rest.Beyond(part)
		if isGap {
			s.steps += stepsPerJump
			continue
		}
		sc.part = part
		sc.last = ""
		sc.changes.seek(s.buffer, part)
		s.iterator.SetBounds([]byte(part.From), []byte(part.To))
		sc.stored = pebble.IterAtLimit
		sc.isFirst = true
		return true
	}
	return false
}

// nextInPart returns the next pair, which is zero at the end of the part.
func (sc *scanner) nextInPart() (Pair, error) {
	iterator := sc.snapshot.iterator
	for {
		if sc.stored == pebble.IterAtLimit {
			sc.stored = sc.moveStored()
			sc.isFirst = false
		}
		if err := iterator.Error(); err != nil {
			return Pair{}, err
		}
		if sc.stored == pebble.IterValid && sc.isBeforeChange(iterator.Key()) {
			sc.stored = pebble.IterAtLimit
			value, err := iterator.ValueAndErr()
			return Pair{string(iterator.Key()), append([]byte{}, value...)}, err
		}
		if !sc.changes.isValid {
			return Pair{}, nil
		}

		c := sc.changes.change
		sc.changes.next()
		sc.snapshot.steps++
		if sc.stored == pebble.IterValid && string(iterator.Key()) == c.key {
			sc.stored = pebble.IterAtLimit
		}
		if !c.isDeletion {
			return Pair{strings.Clone(c.key), []byte(c.value)}, nil
		}
	}
}

// isBeforeChange reports whether the scan reaches a key before the buffer's next change.
func (sc *scanner) isBeforeChange(key []byte) bool {
	switch {
	case !sc.changes.isValid:
		return true
	case sc.part.IsBackward:
		return string(key) > sc.changes.key
	}
	return string(key) < sc.changes.key
}

// moveStored moves pebble's iterator to its next value. It pauses behind the buffer's next change, or it could step over many deleted
// keys that the scan never reaches.
func (sc *scanner) moveStored() pebble.IterValidityState {
	var limit []byte
	if sc.changes.isValid {
		sc.limit = append(sc.limit[:0], sc.changes.key...)
		if !sc.part.IsBackward {
			sc.limit = append(sc.limit, 0) // only an upper limit excludes its key
		}
		limit = sc.limit
	}
	iterator := sc.snapshot.iterator
	switch {
	case sc.isFirst && sc.part.IsBackward:
		return iterator.SeekLTWithLimit([]byte(sc.part.To), limit)
	case sc.isFirst:
		return iterator.SeekGEWithLimit([]byte(sc.part.From), limit)
	case sc.part.IsBackward:
		return iterator.PrevWithLimit(limit)
	}
	return iterator.NextWithLimit(limit)
}
