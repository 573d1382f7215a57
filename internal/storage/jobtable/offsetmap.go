package jobtable

import "iter"

// NoRecord is the first of the offsets that no log reaches. When a queue is translated, a finished job whose record has no copy
// gets such an offset, because the history, the ids and its parent all need a unique offset for the job.
const NoRecord = maxOffset / 2

// Stretch is a range [From, To) of a log's offsets whose records have consecutive offsets, beginning at Base, in a copy of that log.
type Stretch struct{ From, To, Base int64 }

// OffsetMap maps the offsets of a log to the offsets of a copy, which has some of the log's records in the same order. It returns
// the first stretch that ends after an offset. If there is none, From and To are math.MaxInt64, and Base is the end of the copy.
type OffsetMap func(offset int64) Stretch

// Of returns the new offset of a job. It is NoRecord or higher if the record has no copy.
func (m OffsetMap) Of(offset int64) int64 { return m.firstPart(offset, offset+1).Base }

// AtOrAfter returns the new offset of the first copied record from an offset on, or the end of the copy.
func (m OffsetMap) AtOrAfter(offset int64) int64 {
	s := m(offset)
	return s.Base + max(offset-s.From, 0)
}

// firstPart returns the longest start of [from, to) that maps to consecutive offsets. Without a copy, its Base is NoRecord or higher.
func (m OffsetMap) firstPart(from, to int64) Stretch {
	s := m(from)
	if from < s.From {
		return Stretch{from, min(to, s.From), NoRecord | from}
	}
	return Stretch{from, min(to, s.To), s.Base + from - s.From}
}

// parts yields all parts of [from, to), also those without a copy.
func (m OffsetMap) parts(from, to int64) iter.Seq[Stretch] {
	return func(yield func(Stretch) bool) {
		for at := from; at < to; {
			part := m.firstPart(at, to)
			if !yield(part) {
				return
			}
			at = part.To
		}
	}
}
