package ops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/stream"
)

// SearchLetters finds the committed late records or dead letters of a processor, from the newest back. Unlike Search, it also works on a
// cluster. It continues after damage, and returns that as its error at the end.
var SearchLetters = defineOnBackend("search.letters", ReadLogs, searchLetters)

// LettersRequest is the request of SearchLetters.
type LettersRequest struct {
	Processor string `json:"processor"`
	Topic     string `json:"topic"` // of its late records or of its dead letters
	// Key is a key of the processor's state; see keyMatcher. Without it, all records match.
	Key *Text `json:"key,omitzero"`
	// Before continues a search. It is an earlier LettersStep.Before.
	Before []int64 `json:"before,omitzero"`

	// These are as in SearchRequest.
	MaxRecords int                  `json:"max_records"`
	MaxBytes   int64                `json:"max_bytes"`
	MaxTime    time.Duration        `json:"max_time"`
	Hide       func(*stream.Record) `json:"-"`
}

// LettersStep is a result of SearchLetters. A step is sent whenever records are found, at the end, and otherwise every progressInterval.
type LettersStep struct {
	Records []Record `json:"records,omitzero"`
	// Before has, for each partition, the offset from which on it has been searched.
	Before  []int64     `json:"before"`
	Offsets int64       `json:"offsets"`        // of the whole topic
	Left    int64       `json:"left"`           // the offsets that remain to be searched
	Limit   SearchLimit `json:"limit,omitzero"` // what has ended the search before its end
}

const (
	// lettersPollWait is short, because a poll that passes only markers takes all of it.
	lettersPollWait = 10 * time.Millisecond
	// lettersPatience is how long a search waits for a partition that does not answer.
	lettersPatience = 10 * time.Second
)

// lettersSearch is one run of SearchLetters.
type lettersSearch struct {
	req      LettersRequest
	out      Out[LettersStep]
	admin    stream.Admin
	consumer stream.Consumer
	matcher  keyMatcher
	deadline time.Time

	left     []span // by partition
	step     LettersStep
	piece    int64 // offsets
	bytes    int64
	found    int
	hasMoved bool
	lastSent time.Time
	damage   failures
}

func searchLetters(ctx context.Context, b backendClient, req LettersRequest, out Out[LettersStep]) error {
	if req.MaxRecords <= 0 || req.MaxBytes <= 0 || req.MaxTime <= 0 {
		return fmt.Errorf("%w: a search needs its three limits", stream.ErrInvalidConfig)
	}
	consumer, err := b.client.NewConsumer(ctx, stream.ConsumerConfig{
		Reset: stream.ResetEarliest, Isolation: stream.ReadCommitted, MaxWait: lettersPollWait, MaxBytes: pollBytes,
	})
	if err != nil {
		return err
	}
	defer consumer.Close(context.WithoutCancel(ctx)) // it has nothing to commit

	s := lettersSearch{
		req: req, out: out, admin: b.client.Admin(), consumer: consumer, matcher: newKeyMatcher(req.Key),
		deadline: time.Now().Add(req.MaxTime), piece: firstPiece, lastSent: time.Now(),
	}
	if err := s.findSpans(ctx); err != nil {
		return err
	}
	if err := s.run(ctx); err != nil && err != errLimit {
		return err
	}
	return cmp.Or(s.send(), s.damage.err())
}

// findSpans finds the offsets to search. They end at the first open transaction.
func (s *lettersSearch) findSpans(ctx context.Context) error {
	topics, err := s.admin.Topics(ctx, s.req.Topic)
	if errors.Is(err, stream.ErrUnknownTopic) {
		return nil // beside a running program, an engine does not see a topic without records
	}
	if err != nil {
		return err
	}
	for n := range topics[0].Partitions {
		whole, err := s.committedSpan(ctx, stream.TopicPartition{Topic: s.req.Topic, Partition: int32(n)})
		if err != nil {
			return err
		}
		s.step.Offsets += whole.to - whole.from
		if n < len(s.req.Before) {
			whole.to = max(min(whole.to, s.req.Before[n]), whole.from)
		}
		s.left = append(s.left, whole)
	}
	return nil
}

func (s *lettersSearch) committedSpan(ctx context.Context, tp stream.TopicPartition) (span, error) {
	starts, err := s.admin.StartOffsets(ctx, tp)
	if err != nil {
		return span{}, err
	}
	ends, err := s.admin.EndOffsets(ctx, tp)
	if err != nil {
		return span{}, err
	}
	if err := errors.Join(s.consumer.Assign(tp), s.consumer.SeekToEnd(tp)); err != nil {
		return span{}, err
	}
	stable, err := s.consumer.Position(tp)
	if err == nil && stable < ends[tp].Offset {
		s.out.Notef("%s: an open transaction holds back the records from offset %d", tp, stable)
	}
	return span{tp, starts[tp].Offset, max(stable, starts[tp].Offset)}, err
}

// run takes a piece of each partition in turn, so that the newest records of all come first.
func (s *lettersSearch) run(ctx context.Context) error {
	for n := 0; s.offsetsLeft() > 0; n = (n + 1) % len(s.left) {
		if err := s.checkLimits(); err != nil {
			return err
		}
		if len(s.step.Records) > 0 || time.Since(s.lastSent) >= progressInterval {
			if err := s.send(); err != nil {
				return err
			}
		}
		if err := s.takePiece(ctx, &s.left[n]); err != nil {
			return err
		}
	}
	return nil
}

func (s *lettersSearch) offsetsLeft() (n int64) {
	for _, part := range s.left {
		n += part.to - part.from
	}
	return n
}

// takePiece searches the last offsets of a span, and removes them from it.
func (s *lettersSearch) takePiece(ctx context.Context, left *span) error {
	if left.from == left.to {
		return nil
	}
	piece := span{left.tp, max(left.to-s.piece, left.from), left.to}
	room, bytesBefore := s.req.MaxRecords-s.found, s.bytes
	var matches []Record
	err := s.read(ctx, piece, func(r *stream.Record) {
		s.bytes += sizeOf(r)
		if s.req.Hide != nil {
			offset := r.Offset
			s.req.Hide(r)
			r.Partition, r.Offset = piece.tp.Partition, offset
		}
		if s.matcher.matches(r) {
			matches = append(matches, copyOf(r))
			matches = matches[max(len(matches)-room, 0):]
		}
	})
	if err != nil {
		return err
	}

	left.to = piece.from
	if len(matches) == room {
		left.to = matches[0].Offset
	}
	slices.Reverse(matches)
	s.step.Records = append(s.step.Records, matches...)
	s.found += len(matches)
	s.hasMoved = true
	fitting := s.piece * pieceBytes / max(s.bytes-bytesBefore, 1)
	s.piece = max(min(fitting, 4*s.piece, longestPiece), 1)
	return nil
}

// read calls visit for each committed record of a span that is not damaged.
func (s *lettersSearch) read(ctx context.Context, piece span, visit func(*stream.Record)) error {
	catchUp := internals.CatchUp{Admin: s.admin, Consumer: s.consumer, Patience: lettersPatience}
	catchUp.Watch = func(client.CatchUpProgress) error { return s.checkLimits() }
	catchUp.Visit = func(records []stream.Record) error {
		for i := 0; i < len(records) && records[i].Offset < piece.to; i++ {
			visit(&records[i])
		}
		return nil
	}
	for piece.from < piece.to {
		if err := errors.Join(s.consumer.Assign(piece.tp), s.consumer.Seek(piece.tp, piece.from)); err != nil {
			return err
		}
		err := catchUp.To(ctx, stream.Offsets{piece.tp: {Offset: piece.to}})
		damage, isDamage := errors.AsType[*stream.CorruptError](err)
		if !isDamage || damage.To <= piece.from {
			return err
		}
		s.damage.add(damage)
		piece.from = damage.To
	}
	return nil
}

// checkLimits returns errLimit once the search has moved and has reached a limit.
func (s *lettersSearch) checkLimits() error {
	switch {
	case !s.hasMoved:
		return nil
	case s.found >= s.req.MaxRecords:
		s.step.Limit = RecordLimit
	case s.bytes >= s.req.MaxBytes:
		s.step.Limit = ByteLimit
	case !time.Now().Before(s.deadline):
		s.step.Limit = TimeLimit
	default:
		return nil
	}
	return errLimit
}

func (s *lettersSearch) send() error {
	step := s.step
	step.Left = s.offsetsLeft()
	for _, part := range s.left {
		step.Before = append(step.Before, part.to)
	}
	s.step.Records = nil
	s.lastSent = time.Now()
	return s.out.Send(step)
}
