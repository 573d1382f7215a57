package client

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/test/kit"
)

type (
	testOffsets = map[kafka.TopicPartition]offsetMetadata
	testCatchUp = CatchUp[int64, testOffsets, offsetMetadata]
)

// scriptedLog is the consumer and the admin of partition 0. Any other partition is at offset 1.
type scriptedLog struct {
	moves    []int64 // the position after each poll; only an odd one comes with a record
	end      int64
	waits    bool // a poll without a record lasts until its context ends
	position int64
	paused   []kafka.TopicPartition
}

func (l *scriptedLog) Poll(ctx context.Context, _ int) ([]int64, error) {
	if len(l.moves) > 0 {
		l.position, l.moves = l.moves[0], l.moves[1:]
		if l.position%2 == 1 {
			return []int64{l.position - 1}, nil
		}
	}
	if l.waits {
		<-ctx.Done()
	}
	return nil, ctx.Err()
}

func (l *scriptedLog) Position(tp kafka.TopicPartition) (int64, error) {
	if tp.Partition > 0 {
		return 1, nil
	}
	return l.position, nil
}

func (l *scriptedLog) Pause(tps ...kafka.TopicPartition) { l.paused = append(l.paused, tps...) }

func (l *scriptedLog) EndOffsets(context.Context, ...kafka.TopicPartition) (testOffsets, error) {
	return testOffsets{{}: {Offset: l.end}}, nil
}

// A read up to offset 6 ends, whatever becomes of the log, and says so if it has not read all of it.
func TestCatchUpEnds(t *testing.T) {
	for name, c := range map[string]struct {
		moves, records []int64
		end            int64
		patience       time.Duration
		err            error
	}{
		"at a marker":               {moves: []int64{1, 5, 6}, end: 6, records: []int64{0, 4}},
		"while the log grows":       {moves: []int64{3, 7, 9}, end: 9, records: []int64{2, 6}},
		"at an end that moved back": {moves: []int64{3}, end: 3, records: []int64{2}},
		"in a log that is empty":    {},
		"beyond the new end":        {moves: []int64{3}, end: 2, records: []int64{2}, err: ErrRewound},
		"after a reset":             {moves: []int64{4, 2, 6}, end: 6, err: ErrRewound},
		"out of patience":           {moves: []int64{2}, end: 6, patience: 3 * time.Second, err: ErrStalled},
		"with its context":          {moves: []int64{2}, end: 6, err: context.DeadlineExceeded},
	} {
		for _, isTailing := range []bool{false, true} {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
				defer cancel()
				l := &scriptedLog{moves: c.moves, end: c.end, waits: isTailing}
				var records []int64
				read := testCatchUp{Admin: l, Consumer: l, IsTailing: isTailing, Patience: c.patience, Visit: func(some []int64) error {
					records = append(records, some...)
					return nil
				}}
				if err := read.To(ctx, testOffsets{{}: {Offset: 6}}); !errors.Is(err, c.err) {
					t.Errorf("%s, tailing %t: got %v, want %v", name, isTailing, err, c.err)
				}
				kit.Eq(t, name, records, c.records)
			})
		}
	}
}

// Markers count as progress, and only a consumer that does not tail has its finished partitions paused.
func TestCatchUpReportsProgress(t *testing.T) {
	for isTailing, want := range map[bool][]int64{false: {4, 2}, true: {6, 4, 2}} {
		synctest.Test(t, func(t *testing.T) {
			l := &scriptedLog{moves: []int64{2, 4, 6}, end: 6, waits: isTailing}
			var left []int64
			read := testCatchUp{Admin: l, Consumer: l, IsTailing: isTailing, Patience: time.Second, Watch: func(p CatchUpProgress) error {
				kit.Eq(t, "behind", p.Behind, []kafka.TopicPartition{{}})
				kit.Eq(t, "idle", p.Idle, 0)
				left = append(left, p.Left)
				time.Sleep(time.Minute)
				return nil
			}}
			kit.Check(t, read.To(t.Context(), testOffsets{{}: {Offset: 6}, {Partition: 1}: {Offset: 1}}))
			kit.Eq(t, "left", left, want)
			kit.Eq(t, "has paused", len(l.paused) > 0, !isTailing)
		})
	}
}
