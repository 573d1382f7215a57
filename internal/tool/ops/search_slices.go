package ops

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/runnelmq/runnel/stream"
)

// This file divides a search into slices of time. A slice is a list of spans that are not empty, in the order of their partitions.

// maxSlicePieces limits the bytes of a slice that is sorted. It has room for a piece of each partition, up to this many.
const maxSlicePieces = 16

// minSortable is the smallest slice that can need sorting. A search that allowed less would never try a larger one again.
const minSortable = 2

var errTooManyMatches = errors.New("the slice has more matches than the search has room for")

func (s span) isEmpty() bool { return s.from >= s.to }

func offsetsIn(spans []span) (offsets int64) {
	for _, s := range spans {
		offsets += s.to - s.from
	}
	return offsets
}

// run searches the spans, slice by slice. The slices get wider with their distance from anchor, as far as their offsets allow.
func (s *searcher) run(ctx context.Context, left []span, anchor int64) error {
	s.sortable = firstPiece * int64(min(len(left), maxSlicePieces))
	for len(left) > 0 {
		if err := cmp.Or(ctx.Err(), s.report()); err != nil {
			return err
		}
		tried := s.cursor.Width
		slice, err := s.scanSlice(ctx, left)
		if err != nil {
			return err
		}
		left = s.without(left, slice)

		next := SearchCursor{Edge: s.farEdge(), Width: s.cursor.Width, Offset: -1, Passed: s.cursor.Passed}
		if next.Width == tried {
			next.Width *= 4
		}
		distance := max(next.Edge-anchor, anchor-next.Edge)
		next.Width = min(next.Width, max(3*distance, firstWidth), endOfTime)
		s.cursor = next
	}
	return nil
}

// farEdge returns the time at which the cursor's slice ends.
func (s *searcher) farEdge() int64 {
	if s.goesForward() {
		return min(s.cursor.Edge+s.cursor.Width, endOfTime)
	}
	return max(s.cursor.Edge-s.cursor.Width, 0)
}

// upTo returns the parts of the spans that the search reaches before a time.
func (s *searcher) upTo(spans []span, millis int64) (parts []span) {
	for _, whole := range spans {
		if _, part := s.cut(whole, s.offsetAt(whole, millis)); !part.isEmpty() {
			parts = append(parts, part)
		}
	}
	return parts
}

// offsetAt returns the offset of the first record at or after a time.
func (s *searcher) offsetAt(whole span, millis int64) int64 {
	switch {
	case millis <= 0:
		return whole.from
	case millis >= endOfTime:
		return whole.to
	}
	// After an error the slice takes the whole span, and reading it reports the cause.
	at, err := resolveOffset(s.topic.Partition(whole.tp.Partition), stream.ToTime(time.UnixMilli(millis)))
	switch {
	case err == nil:
		return at
	case s.goesForward():
		return whole.to
	}
	return whole.from
}

// without returns what is left of the spans after parts, which upTo has returned for them.
func (s *searcher) without(spans, parts []span) (left []span) {
	for _, whole := range spans {
		if len(parts) > 0 && parts[0].tp == whole.tp {
			if s.goesForward() {
				whole.from = parts[0].to
			} else {
				whole.to = parts[0].from
			}
			parts = parts[1:]
		}
		if !whole.isEmpty() {
			left = append(left, whole)
		}
	}
	return left
}

// scanSlice searches the cursor's slice, and returns it. It first halves the slice until that is small enough to be sorted, or needs no
// sorting because it has only one partition or one millisecond.
func (s *searcher) scanSlice(ctx context.Context, left []span) ([]span, error) {
	slice := s.upTo(left, s.farEdge())
	for len(slice) > 1 && s.cursor.Width > 1 && s.cursor.Offset < 0 {
		if offsets := offsetsIn(slice); offsets <= s.sortable {
			if err := s.scanAndSort(ctx, slice); err != errTooManyMatches {
				return slice, err
			}
			s.sortable = max(offsets/2, minSortable)
		}
		if err := cmp.Or(ctx.Err(), s.checkLimits()); err != nil {
			return nil, err
		}
		s.cursor.Width /= 2
		slice = s.upTo(left, s.farEdge())
	}
	return slice, s.scanInTurn(ctx, slice)
}

// scanInTurn searches one partition of a slice after the other, from the cursor on.
func (s *searcher) scanInTurn(ctx context.Context, slice []span) error {
	begin := s.cursor
	for _, part := range slice {
		if begin.Offset >= 0 && part.tp.Partition == begin.Partition {
			part, _ = s.cut(part, begin.Offset)
		}
		if part.isEmpty() || (begin.Offset >= 0 && part.tp.Partition < begin.Partition) {
			continue
		}
		s.cursor.Partition = part.tp.Partition
		if err := s.scanPart(ctx, part); err != nil {
			return err
		}
	}
	return nil
}

// scanAndSort adds all matches of a slice to the step in the order of time, or after an error none.
func (s *searcher) scanAndSort(ctx context.Context, slice []span) error {
	var matches []Record
	before := s.step.Bytes
	collect := func(records []stream.Record) error {
		if err := s.checkLimits(); err != nil {
			return err
		}
		for i := range records {
			s.step.Bytes += sizeOf(&records[i])
			if !s.matcher.matches(&records[i]) {
				continue
			}
			if s.found+len(matches) == s.req.MaxRecords {
				return errTooManyMatches
			}
			matches = append(matches, copyOf(&records[i]))
		}
		return nil
	}
	for _, part := range slice {
		if err := s.reader.scan(ctx, part, collect); err != nil {
			return err
		}
	}

	slices.SortStableFunc(matches, func(a, b Record) int { return cmp.Compare(a.Timestamp, b.Timestamp) })
	if !s.goesForward() {
		slices.Reverse(matches)
	}
	s.found += len(matches)
	s.step.Records = append(s.step.Records, matches...)
	s.cursor.Passed += offsetsIn(slice)
	s.hasMoved = true

	wanted := pieceBytes * int64(min(len(slice), maxSlicePieces))
	if bytes := s.step.Bytes - before; bytes > wanted {
		s.sortable = max(offsetsIn(slice)*wanted/bytes, minSortable)
	} else if bytes < wanted/2 {
		s.sortable = max(s.sortable, 2*offsetsIn(slice))
	}
	return nil
}
