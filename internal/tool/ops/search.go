package ops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/stream"
)

// Search finds records of a topic. Like Consume, it reports damage in a note, continues after it, and returns it as its error at the end.
//
// It sends the records of all partitions in the order of time. To do so without a cursor for each partition, it goes through slices of
// time, each narrow enough to be sorted in memory. A slice is the offsets between the first records at two times, so each record is in
// exactly one slice, whatever its timestamp. A record that is older than one before it in its partition may thus come out of order.
var Search = define("search", ReadLogs, search)

// SearchRequest selects the records that match all its fields.
type SearchRequest struct {
	Topic     string `json:"topic"`
	Partition *int32 `json:"partition,omitzero"`
	Offset    *int64 `json:"offset,omitzero"`
	Key       []byte `json:"key,omitzero"`
	Text      []byte `json:"text,omitzero"` // a part of the key, the value or a header, in any case
	// Since is in ms since 1970. With it the search goes forward from that time, and otherwise back from now.
	Since *int64 `json:"since,omitzero"`

	From *SearchCursor `json:"from,omitzero"` // continues a search

	// All three limits are required. Whatever they are, a search always makes some progress.
	MaxRecords int           `json:"max_records"`
	MaxBytes   int64         `json:"max_bytes"`
	MaxTime    time.Duration `json:"max_time"`

	// Hide changes each record before it is matched, so that a search does not give away what a page hides. It works
	// only on an engine of this process.
	Hide func(*stream.Record) `json:"-"`
}

// SearchCursor is how far a search has come.
type SearchCursor struct {
	Edge  int64 `json:"edge"`  // the time at which the next slice begins, in ms since 1970
	Width int64 `json:"width"` // of that slice, in ms
	// If a part of that slice has been searched, the rest begins here. Otherwise Offset is -1.
	Partition int32 `json:"partition"`
	Offset    int64 `json:"offset"`
	Passed    int64 `json:"passed"` // offsets
}

// SearchStep is a result of Search. A step is sent whenever records are found, and otherwise every progressInterval.
type SearchStep struct {
	Records []Record      `json:"records,omitzero"`
	Next    *SearchCursor `json:"next,omitzero"`  // nil: the search is complete
	Limit   SearchLimit   `json:"limit,omitzero"` // what has ended it before that
	Bytes   int64         `json:"bytes"`          // read by this call
	Offsets int64         `json:"offsets"`        // of the whole search
}

// SearchLimit names a limit of a SearchRequest.
type SearchLimit string

// The limits of a search.
const (
	RecordLimit SearchLimit = "records"
	ByteLimit   SearchLimit = "bytes"
	TimeLimit   SearchLimit = "time"
)

// endOfTime is later than any record, in ms since 1970. Four times as much still fits into an int64.
const endOfTime = 1 << 60

// firstWidth is the width of the slice at the time from which a search sets out, in ms.
const firstWidth = 1000

// A search reads a log in pieces of about pieceBytes, and adapts the number of offsets in a piece to that size. Pieces let it search
// backwards, and it checks its limits and reports progress between them.
const (
	pieceBytes   = 4 << 20
	firstPiece   = 16
	longestPiece = 1 << 16
)

// errLimit ends a search, or the reading of a piece.
var errLimit = errors.New("the search has reached a limit")

// searcher is one run of Search.
type searcher struct {
	req     SearchRequest
	out     Out[SearchStep]
	reader  *topicReader
	matcher recordMatcher

	topic    *broker.Topic
	cursor   SearchCursor
	step     SearchStep
	piece    int64 // offsets
	sortable int64 // the most offsets of a slice that has to be sorted
	found    int
	hasMoved bool
	deadline time.Time
	lastSent time.Time
}

func search(ctx context.Context, e *stream.Engine, req SearchRequest, out Out[SearchStep]) error {
	if req.MaxRecords <= 0 || req.MaxBytes <= 0 || req.MaxTime <= 0 {
		return fmt.Errorf("%w: a search needs its three limits", stream.ErrInvalidConfig)
	}
	selection := ConsumeRequest{Topic: req.Topic, Partition: req.Partition, Since: req.Since}
	reader, err := newTopicReader(ctx, e, selection, Out[[]Record]{Observer: out.Observer})
	if err != nil {
		return err
	}
	defer reader.close(ctx)

	s := searcher{req: req, out: out, reader: reader, matcher: newRecordMatcher(req), piece: firstPiece}
	s.deadline = time.Now().Add(req.MaxTime)
	s.lastSent = time.Now()
	if s.topic, err = internals.Broker(e).Catalog.Topic(req.Topic); err != nil {
		return err
	}
	left, err := s.spans(ctx)
	if err != nil {
		return err
	}

	// Going back, the first slice has the records that are dated in the future.
	anchor := min(max(*cmp.Or(req.Since, new(internals.Broker(e).NowMillis())), 0), endOfTime)
	s.cursor = SearchCursor{Edge: endOfTime, Width: endOfTime - anchor, Offset: -1}
	if s.goesForward() {
		s.cursor = SearchCursor{Edge: anchor, Width: firstWidth, Offset: -1}
	}
	if from := req.From; from != nil {
		if from.Edge < 0 || from.Edge > endOfTime || from.Width < 1 || from.Width > endOfTime {
			return fmt.Errorf("%w: a search cannot continue at the time %d, for %d ms", stream.ErrInvalidConfig, from.Edge, from.Width)
		}
		s.cursor = *from
		left = s.without(left, s.upTo(left, from.Edge))
	}
	if err := s.run(ctx, left, anchor); err != nil && err != errLimit {
		return err
	}
	return cmp.Or(s.send(s.step.Limit == ""), reader.failed.err())
}

func (s *searcher) goesForward() bool { return s.req.Since != nil }

// spans returns the offsets that the request selects, without empty spans.
func (s *searcher) spans(ctx context.Context) ([]span, error) {
	ps, err := s.reader.partitions(s.topic)
	if err != nil {
		return nil, err
	}
	spans, err := s.reader.spans(ctx, ps)
	if at := s.req.Offset; at != nil {
		for i := range spans {
			spans[i].from = max(spans[i].from, *at)
			spans[i].to = min(spans[i].to-1, *at) + 1
		}
	}
	spans = slices.DeleteFunc(spans, span.isEmpty)
	s.step.Offsets = offsetsIn(spans)
	return spans, err
}

// cut splits a span at an offset into the part that the search reaches later and the part that it reaches first.
func (s *searcher) cut(whole span, at int64) (later, first span) {
	at = max(min(at, whole.to), whole.from)
	lower, upper := span{whole.tp, whole.from, at}, span{whole.tp, at, whole.to}
	if s.goesForward() {
		return upper, lower
	}
	return lower, upper
}

// scanPart searches one partition's part of a slice, piece by piece.
func (s *searcher) scanPart(ctx context.Context, part span) error {
	for {
		edge := part.to - s.piece
		s.cursor.Offset = part.to
		if s.goesForward() {
			edge = part.from + s.piece
			s.cursor.Offset = part.from
		}
		if err := s.report(); err != nil {
			return err
		}

		_, piece := s.cut(part, edge)
		reached, err := s.scanPiece(ctx, piece)
		if err != nil {
			return err
		}
		var passed span
		part, passed = s.cut(part, reached)
		s.cursor.Passed += passed.to - passed.from
		s.hasMoved = true
		if part.from >= part.to {
			return nil
		}
	}
}

// scanPiece adds the matches of a piece to the step, and returns the offset up to which it has searched.
func (s *searcher) scanPiece(ctx context.Context, piece span) (reached int64, _ error) {
	var matches []Record
	room, before := s.req.MaxRecords-s.found, s.step.Bytes
	err := s.reader.scan(ctx, piece, func(records []stream.Record) error {
		if err := s.checkLimits(); err != nil {
			return err
		}
		for i := range records {
			s.step.Bytes += sizeOf(&records[i])
			if (len(matches) < room || !s.goesForward()) && s.matcher.matches(&records[i]) {
				matches = append(matches, copyOf(&records[i]))
			}
		}
		matches = matches[max(len(matches)-room, 0):]
		return nil
	})
	if err != nil {
		return 0, err
	}

	if bytes := s.step.Bytes - before; bytes > pieceBytes {
		s.piece = max(s.piece*pieceBytes/bytes, 1)
	} else if bytes < pieceBytes/2 && piece.to-piece.from == s.piece {
		s.piece = min(2*s.piece, longestPiece)
	}
	reached = piece.to
	if len(matches) == room {
		reached = matches[room-1].Offset + 1
	}
	if !s.goesForward() {
		reached = piece.from
		if len(matches) == room {
			reached = matches[0].Offset
		}
		slices.Reverse(matches)
	}
	s.found += len(matches)
	s.step.Records = append(s.step.Records, matches...)
	return reached, nil
}

// report checks the limits, and sends a step if one is due. The cursor must be just behind the records that have been found.
func (s *searcher) report() error {
	if err := s.checkLimits(); err != nil {
		return err
	}
	if len(s.step.Records) > 0 || time.Since(s.lastSent) >= progressInterval {
		return s.send(false)
	}
	return nil
}

// checkLimits returns errLimit once the search has moved and has reached a limit.
func (s *searcher) checkLimits() error {
	switch {
	case !s.hasMoved:
		return nil
	case s.found >= s.req.MaxRecords:
		s.step.Limit = RecordLimit
	case s.step.Bytes >= s.req.MaxBytes:
		s.step.Limit = ByteLimit
	case !time.Now().Before(s.deadline):
		s.step.Limit = TimeLimit
	default:
		return nil
	}
	return errLimit
}

func (s *searcher) send(isComplete bool) error {
	step := s.step
	if !isComplete {
		step.Next = new(s.cursor)
	}
	s.step.Records = nil
	s.lastSent = time.Now()
	return s.out.Send(step)
}
