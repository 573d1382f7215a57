package log

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
)

// RebuildCheckpoints derives the log start offset of a closed log from its files, and its recovery point if pointLost
// is set. It changes no file. o.LogStart and o.RecoveryPoint are lower bounds. Recovery from the derived point cuts
// no whole batch.
//
// Errors: kafka.ErrCorrupt if the point is lost and the last segment has invalid bytes other than the torn last batch
// of a dirty log; ctx's; those of the file system.
func RebuildCheckpoints(ctx context.Context, o Options, pointLost bool) (logStart, point int64, err error) {
	o.ReadOnly = true
	l := newLog(o)
	c, err := l.list()
	if errors.Is(err, ErrStray) {
		err = nil // the files are another topic's
	}
	if err != nil || len(c.bases) == 0 {
		return o.LogStart, o.RecoveryPoint, err
	}
	logStart = max(o.LogStart, c.bases[0])
	if !pointLost {
		return logStart, o.RecoveryPoint, nil
	}
	for i, base := range slices.Backward(c.bases) {
		if slices.Contains(c.swapped, base) {
			break // only durable segments are compacted
		}
		name, last := fileName(o.Dir, base, suffixLog), i == len(c.bases)-1
		end, valid, err := l.checkSegment(ctx, name, base, last && o.Dirty)
		switch {
		case err != nil:
			return 0, 0, err
		case last && !valid:
			return 0, 0, fmt.Errorf("%w: the recovery point is lost and %s has invalid bytes, so recovery might cut "+
				"records; restore the directory from a backup, or save the files and delete the topic",
				kafka.ErrCorrupt, name)
		case !o.Dirty:
			return logStart, max(end, o.RecoveryPoint), nil
		case (!last && (!valid || end != point)) || end <= o.RecoveryPoint:
			return logStart, max(point, o.RecoveryPoint), nil
		}
		point = base // as early as is safe: a crash may have lost the index files of sealed segments
	}
	return logStart, max(point, o.RecoveryPoint), nil
}

// checkSegment returns a segment's end offset, and whether it holds only valid batches followed by zeros. With
// mayBeTorn, any tail without a valid batch is allowed.
func (l *Log) checkSegment(
	ctx context.Context, name string, base int64, mayBeTorn bool,
) (end int64, valid bool, err error) {
	f, err := l.o.FS.OpenRead(name)
	if err != nil {
		return 0, false, err
	}
	defer func() { err = errors.Join(err, f.Close(), ctx.Err()) }()
	end, size := base, int64(0)
	_, err = walk(f, 0, base, f.Size(), func(b batch.Batch, pos int64) bool {
		if pos != size || checkOffsetAndEpoch(b, end, l.o.Epoch) != nil {
			return false
		}
		end, size = b.LastOffset()+1, pos+int64(len(b))
		return ctx.Err() == nil
	})
	if err != nil {
		return 0, false, err
	}
	if mayBeTorn {
		rest, err := countWhole(f, size, end)
		return end, rest.Batches == 0, err
	}
	tail, err := nonZero(f, size, f.Size())
	return end, !tail, err
}
