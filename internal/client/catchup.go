package client

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/kafka"
)

var (
	// ErrStalled means that a CatchUp has not advanced for its Patience.
	ErrStalled = fmt.Errorf("%w: the partition is offline, or a transaction is open there", kafka.ErrTimeout)
	// ErrRewound means that what a CatchUp has read is no longer all in the log. The caller should discard it, and read again.
	ErrRewound = fmt.Errorf("%w: the partition has lost records while it was read", kafka.ErrOffsetOutOfRange)
)

const (
	// catchUpRecords is the most records of a poll. It is large, because all positions are looked at after each poll.
	catchUpRecords = 10_000
	// shortestPoll is the least time that a poll takes if it does not advance.
	shortestPoll = time.Millisecond
	// endCheckInterval is how often a read that does not advance asks whether the ends have moved back.
	endCheckInterval = time.Second
)

// offsetMetadata is the underlying type of stream.OffsetMetadata.
type offsetMetadata = struct {
	Offset      int64
	LeaderEpoch int32
	Metadata    string
}

// CatchUp reads partitions up to ends that the caller has looked up. R, O and M are Record, Offsets and OffsetMetadata of package
// stream; packages above that one use the alias internals.CatchUp.
//
// Waiting for the last record would not do. A partition can end in markers, or in aborted or compacted records, which only the
// consumer's position shows. And an end moves back if the log loses records that were not synced or replicated.
type CatchUp[R any, O ~map[kafka.TopicPartition]M, M ~offsetMetadata] struct {
	Admin interface {
		EndOffsets(context.Context, ...kafka.TopicPartition) (O, error)
	}
	// Consumer is at the offsets from which to read. A poll that only passes markers takes its whole MaxWait, so that should be
	// short or negative, unless IsTailing is set.
	Consumer interface {
		Poll(ctx context.Context, max int) ([]R, error)
		Position(kafka.TopicPartition) (int64, error)
		Pause(...kafka.TopicPartition)
	}
	// IsTailing says that the consumer also follows its partitions between two reads, and has a long MaxWait. The read then does
	// not poll if the consumer is at the ends already, and ends each poll by its context. Without IsTailing, a partition that
	// reaches its end before the others is paused.
	IsTailing bool
	// Patience is how long the read may go without advancing, while no records are on their way. Default: until the context ends.
	Patience time.Duration

	// Visit gets the records of each poll that has some. They may lie beyond the ends.
	Visit func([]R) error
	// Watch, if not nil, is called whenever the read has looked at the positions and has to poll again.
	Watch func(CatchUpProgress) error
}

// BesideWriter is a consumer that may read a directory of another process. That process may be gone, and then nothing ends its
// open transactions. So for such a consumer, a CatchUp ends at the first of them.
type BesideWriter interface {
	// IsHeldUpTo reports whether the consumer reads such a directory, and is at a transaction that has no marker before end.
	IsHeldUpTo(tp kafka.TopicPartition, end int64) bool
}

// CatchUpProgress describes a read that has not reached its ends.
type CatchUpProgress struct {
	Behind []kafka.TopicPartition // the partitions that are not at their ends, sorted
	Left   int64                  // the offsets that they have yet to pass
	Idle   time.Duration          // since one of them has advanced, or has had records on their way
}

// To reads until each partition of ends is at that offset, or at its present end if that has become lower. Errors: ErrStalled,
// ErrRewound, and those of ctx, Admin, Consumer, Visit and Watch.
func (c CatchUp[R, O, M]) To(ctx context.Context, ends O) error {
	read := catchUpRead[R, O, M]{CatchUp: c, advancedAt: time.Now(), activeAt: time.Now(), checkedAt: time.Now()}
	for _, tp := range slices.SortedFunc(maps.Keys(ends), kafka.TopicPartition.Compare) {
		if end := offsetMetadata(ends[tp]).Offset; end > 0 {
			read.behind = append(read.behind, stretch{tp: tp, end: end})
		}
	}
	if c.IsTailing {
		if err := read.look(); err != nil {
			return err
		}
	}
	for len(read.behind) > 0 {
		if err := read.step(ctx); err != nil {
			return err
		}
	}
	return nil
}

// stretch is what is left to read of a partition.
type stretch struct {
	tp            kafka.TopicPartition
	position, end int64
}

// catchUpRead is one call of CatchUp.To.
type catchUpRead[R any, O ~map[kafka.TopicPartition]M, M ~offsetMetadata] struct {
	CatchUp[R, O, M]
	behind      []stretch
	hasAdvanced bool // at the last look
	advancedAt  time.Time
	activeAt    time.Time // when it has last advanced, or had records on their way
	checkedAt   time.Time // when the ends were last asked for
}

// step polls once.
func (r *catchUpRead[R, O, M]) step(ctx context.Context) error {
	if min(time.Since(r.advancedAt), time.Since(r.checkedAt)) >= endCheckInterval {
		if err := r.lowerEnds(ctx); err != nil {
			return err
		}
	}
	began := time.Now()
	records, err := r.poll(ctx)
	if err == nil && len(records) > 0 {
		err = r.Visit(records)
	}
	if err == nil {
		err = r.look()
	}
	if err != nil || r.hasAdvanced {
		return err
	}

	if r.Patience > 0 && time.Since(r.activeAt) >= r.Patience {
		first := r.behind[0]
		return fmt.Errorf("%w: no record from offset %d of %s for %v", ErrStalled, first.position, first.tp, r.Patience)
	}
	if pause := shortestPoll - time.Since(began); pause > 0 && len(records) == 0 {
		chans.Sleep(ctx, pause)
	}
	return ctx.Err()
}

// poll returns the next records. A tailing consumer waits for as long as the read has been idle, so its waits double.
func (r *catchUpRead[R, O, M]) poll(ctx context.Context) ([]R, error) {
	if !r.IsTailing {
		return r.Consumer.Poll(ctx, catchUpRecords)
	}
	limited, cancel := LimitPoll(ctx, r.Consumer, min(shortestPoll+time.Since(r.advancedAt), endCheckInterval))
	defer cancel()
	records, err := r.Consumer.Poll(limited, catchUpRecords)
	if ctx.Err() == nil && errors.Is(err, context.DeadlineExceeded) {
		return nil, nil
	}
	return records, err
}

// look reads the consumer's positions, drops the partitions that are at their ends, and tells Watch of the others.
func (r *catchUpRead[R, O, M]) look() error {
	var reached []kafka.TopicPartition
	var left int64
	r.hasAdvanced = false
	for i := range r.behind {
		s := &r.behind[i]
		position, err := r.Consumer.Position(s.tp)
		switch {
		case r.IsTailing && errors.Is(err, kafka.ErrNotAssigned): // a subscription gets a new partition at a later poll
		case err != nil:
			return err
		case position < s.position:
			return fmt.Errorf("%s: %w", s.tp, ErrRewound)
		case position > s.position:
			s.position = position
			r.hasAdvanced = true
		}
		if beside, ok := r.Consumer.(BesideWriter); ok && beside.IsHeldUpTo(s.tp, s.end) {
			s.end = s.position
		}
		if s.position >= s.end {
			reached = append(reached, s.tp)
			r.hasAdvanced = true
		} else {
			left += s.end - s.position
		}
	}
	if r.hasAdvanced {
		r.advancedAt = time.Now()
	}

	r.behind = slices.DeleteFunc(r.behind, func(s stretch) bool { return s.position >= s.end })
	if len(r.behind) == 0 {
		return nil
	}
	if r.hasAdvanced || slices.ContainsFunc(r.behind, func(s stretch) bool { return IsFetching(r.Consumer, s.tp) }) {
		r.activeAt = time.Now()
	}
	if len(reached) > 0 && !r.IsTailing {
		r.Consumer.Pause(reached...)
	}
	if r.Watch == nil {
		return nil
	}
	return r.Watch(CatchUpProgress{Behind: r.partitions(), Left: left, Idle: time.Since(r.activeAt)})
}

// lowerEnds lowers the ends of the partitions that have lost records.
func (r *catchUpRead[R, O, M]) lowerEnds(ctx context.Context) error {
	present, err := r.Admin.EndOffsets(ctx, r.partitions()...)
	if err != nil {
		return err
	}
	r.checkedAt = time.Now()
	for i := range r.behind {
		s := &r.behind[i]
		s.end = min(s.end, offsetMetadata(present[s.tp]).Offset)
		if s.end < s.position {
			return fmt.Errorf("%s: %w", s.tp, ErrRewound)
		}
	}
	return nil
}

func (r *catchUpRead[R, O, M]) partitions() []kafka.TopicPartition {
	tps := make([]kafka.TopicPartition, len(r.behind))
	for i, s := range r.behind {
		tps[i] = s.tp
	}
	return tps
}
