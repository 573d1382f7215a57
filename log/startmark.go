package log

import (
	"errors"
	"slices"
)

// A read-only log cannot read the checkpoints while a writer has the directory open. So while the log start lies inside a segment, the
// writer publishes it in the name of an empty file, the start mark. Recovery does not use the start mark.

// markStart creates the start mark for the current log start, if one is needed, and removes all other start marks. It ignores failures
// and leaves them to the next call, since the writer's own readers do not depend on the mark. segmentsMu is held, or the log is being
// opened.
func (l *Log) markStart() {
	start := l.start.Load()
	first := l.segments.Load().first()
	isDue := first != nil && first.base < start
	if isDue && !slices.Contains(l.startMarks, start) {
		if l.createStartMark(start) != nil {
			return // an earlier mark still hides a part
		}
		l.startMarks = append(l.startMarks, start)
	}
	l.startMarks = slices.DeleteFunc(l.startMarks, func(mark int64) bool {
		isCurrent := isDue && mark == start
		return !isCurrent && removeFile(l.o.FS, fileName(l.o.Dir, mark, suffixStart)) == nil
	})
}

func (l *Log) createStartMark(start int64) error {
	f, err := createEmpty(l.o.FS, fileName(l.o.Dir, start, suffixStart))
	if err != nil {
		return err
	}
	return errors.Join(f.Close(), l.o.FS.SyncDir(l.o.Dir))
}

// markedStart returns the highest start mark that lies within a log that ends at end, or 0.
func (c *contents) markedStart(end int64) (start int64) {
	for _, mark := range c.startMarks {
		if mark <= end {
			start = max(start, mark)
		}
	}
	return start
}
