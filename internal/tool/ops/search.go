package ops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/stream"
)

// Search finds records of a topic. Like Consume, it reports damage in a note, continues after it, and returns it as its error at the end.
//
// A search has limits, so its order matters: the wanted record is usually recent, and may be in any partition. The search therefore
// goes through all partitions in stages of time, each four times as long as the previous stage. A stage is the offsets between the
// first records at two times, so each record is in exactly one stage, whatever its timestamp.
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
	Anchor    int64 `json:"anchor"` // the time from which stages count, in ms since 1970
	Stage     int   `json:"stage"`
	Partition int32 `json:"partition"`
	Offset    int64 `json:"offset"` // the edge of what is left of this stage and partition; -1: all is left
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

// lastStage reaches to the start or end of the log. The earlier stages cover 34 years.
const lastStage = 16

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

	cursor   SearchCursor
	step     SearchStep
	piece    int64 // offsets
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
	s.cursor = SearchCursor{Anchor: *cmp.Or(req.Since, new(internals.Broker(e).NowMillis())), Offset: -1}
	if req.From != nil {
		s.cursor = *req.From
	}
	if s.cursor.Stage < 0 || s.cursor.Stage > lastStage {
		return fmt.Errorf("%w: a search has no stage %d", stream.ErrInvalidConfig, s.cursor.Stage)
	}
	if err := s.run(ctx, internals.Broker(e).Catalog); err != nil && err != errLimit {
		return err
	}
	return cmp.Or(s.send(s.step.Limit == ""), reader.failed.err())
}

func (s *searcher) goesForward() bool { return s.req.Since != nil }

func (s *searcher) run(ctx context.Context, catalog *broker.Catalog) error {
	s.deadline = time.Now().Add(s.req.MaxTime)
	s.lastSent = time.Now()
	t, err := catalog.Topic(s.req.Topic)
	if err != nil {
		return err
	}
	ps, err := s.reader.partitions(t)
	if err != nil {
		return err
	}
	// left has the offsets of each partition that remain to be searched. Each stage takes its part from one end.
	left, err := s.reader.spans(ctx, ps)
	if err != nil {
		return err
	}
	for i := range left {
		if at := s.req.Offset; at != nil {
			left[i].from = max(left[i].from, *at)
			left[i].to = min(left[i].to-1, *at) + 1
		}
		s.step.Offsets += max(left[i].to-left[i].from, 0)
	}

	begin := s.cursor
	for stage := max(begin.Stage-1, 0); stage <= lastStage; stage++ {
		for i := range left {
			if err := ctx.Err(); err != nil {
				return err
			}
			n := left[i].tp.Partition
			part := s.takeStage(t.Partition(n), &left[i], stage)
			order := cmp.Or(cmp.Compare(stage, begin.Stage), cmp.Compare(n, begin.Partition))
			if order == 0 && begin.Offset >= 0 {
				part, _ = s.cut(part, begin.Offset)
			}
			if order < 0 || (part.from >= part.to && left[i].from >= left[i].to) {
				continue
			}
			s.cursor.Stage, s.cursor.Partition = stage, n
			if err := s.scanPart(ctx, part); err != nil {
				return err
			}
		}
	}
	return nil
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

// takeStage removes the offsets up to the end of a stage from left, and returns them.
func (s *searcher) takeStage(p *broker.Partition, left *span, stage int) (part span) {
	edge, distance := int64(math.MinInt64), -time.Second.Milliseconds()<<(2*stage)
	if s.goesForward() {
		edge, distance = math.MaxInt64, -distance
	}
	if stage < lastStage && left.from < left.to {
		// After an error this stage takes the rest, and reading it reports the cause.
		at, err := resolveOffset(p, stream.ToTime(time.UnixMilli(max(s.cursor.Anchor+distance, 0))))
		if err == nil {
			edge = at
		}
	}
	*left, part = s.cut(*left, edge)
	return part
}

// scanPart searches one partition's part of a stage, piece by piece. It checks the limits even for an empty part, since finding that
// part took time too.
func (s *searcher) scanPart(ctx context.Context, part span) error {
	for {
		edge := part.to - s.piece
		s.cursor.Offset = part.to
		if s.goesForward() {
			edge = part.from + s.piece
			s.cursor.Offset = part.from
		}
		if err := s.checkLimits(); err != nil {
			return err
		}
		if len(s.step.Records) > 0 || time.Since(s.lastSent) >= progressInterval {
			if err := s.send(false); err != nil {
				return err
			}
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
