package log

import (
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// completeSwaps finishes an interrupted compaction and lists the directory again. A .swap replaces its sources. A
// .cleaned is removed if its sources exist, and quarantined otherwise.
func (l *Log) completeSwaps(infos []vfs.Info) ([]vfs.Info, error) {
	changed := false
	for _, i := range infos {
		base, suffix, ok := parseName(i.Name)
		if !ok || (suffix != suffixCleaned && suffix != suffixSwap) {
			continue
		}
		changed = true
		if err := l.distrustTxnIndex(base); err != nil {
			return nil, err
		}
		var err error
		if suffix == suffixCleaned {
			err = l.discardCleaned(infos, base)
		} else {
			err = l.completeSwap(infos, base)
		}
		if err != nil {
			return nil, err
		}
	}
	if !changed {
		return infos, nil
	}
	return l.o.FS.List(l.o.Dir)
}

// distrustTxnIndex drops the recorded checksum of the transaction index of a segment that was being replaced. Earlier versions recorded
// the new segment's checksum before the swap.
func (l *Log) distrustTxnIndex(base int64) error {
	if t, recorded := l.o.TxnIndexes[base]; !recorded || !t.Known() {
		return nil
	}
	l.o.TxnIndexes = maps.Clone(l.o.TxnIndexes)
	l.o.TxnIndexes[base] = unknownTxnIndex
	return l.o.Checkpoints.SetTxnIndex(base, unknownTxnIndex, true)
}

// discardCleaned removes a .cleaned file. Compaction keeps the sources until it renames the file, except those before
// the log start. So a .cleaned without sources is a segment that a user has renamed.
func (l *Log) discardCleaned(infos []vfs.Info, base int64) error {
	name := fileName(l.o.Dir, base, suffixCleaned)
	if slices.ContainsFunc(infos, func(i vfs.Info) bool {
		b, suffix, ok := parseName(i.Name)
		return ok && suffix == suffixLog && b >= base && b <= max(base, l.o.LogStart)
	}) {
		return removeFile(l.o.FS, name)
	}
	return l.quarantineFile(name, base, errors.New("no segment is there that it was made of"))
}

// quarantineFile moves a file that cannot be used to the quarantine, and reports it.
func (l *Log) quarantineFile(name string, base int64, reason error) error {
	to, err := l.setAside(name, base)
	if err == nil && l.o.Events.Quarantined != nil {
		l.o.Events.Quarantined(l.o.TopicPartition, name, to, reason)
	}
	return err
}

func (l *Log) completeSwap(infos []vfs.Info, base int64) error {
	name := fileName(l.o.Dir, base, suffixSwap)
	end, err := l.wholeUpTo(name, base)
	if err != nil && !isDamage(err) {
		return err
	}
	if err == nil && !followed(infos, base, end) {
		// Compaction never replaces the active segment, so a segment follows each complete .swap. This one has lost its end.
		err = fmt.Errorf("%w: it ends at offset %d, where no segment begins", batch.ErrShort, end)
	}
	if isDamage(err) && l.sourcesAreThere(infos, base) {
		// It was complete and durable before the rename, so the disk has damaged it. Its sources still have all records.
		return l.quarantineFile(name, base, err)
	}
	if isDamage(err) && end == base && lastSegment(infos) == base {
		// Compaction never replaces the active segment, so a user has put the file there.
		return l.quarantineFile(name, base, err)
	}
	// The file replaces the segments that it covers. It does so even if it is damaged: its sources are no longer complete, so it may
	// have the only copy of some records.
	bases := []int64{base}
	for _, i := range infos {
		if b, suffix, ok := parseName(i.Name); ok && suffix == suffixLog && b > base && b < end {
			bases = append(bases, b)
		}
	}
	return finishSwap(l.o.FS, l.o.Dir, bases)
}

// sourcesAreThere reports whether all sources of a swap still exist. They are removed in order, except the first, which
// is replaced last.
func (l *Log) sourcesAreThere(infos []vfs.Info, base int64) bool {
	end, err := l.wholeUpTo(fileName(l.o.Dir, base, suffixLog), base)
	return err == nil && followed(infos, base, end)
}

// lastSegment returns the highest base offset of a segment, or -1.
func lastSegment(infos []vfs.Info) int64 {
	last := int64(-1)
	for _, i := range infos {
		if b, suffix, ok := parseName(i.Name); ok && suffix == suffixLog {
			last = max(last, b)
		}
	}
	return last
}

// followed reports whether a segment begins at offset end, and so continues the non-empty range [base, end).
func followed(infos []vfs.Info, base, end int64) bool {
	return end > base && slices.ContainsFunc(infos, func(i vfs.Info) bool {
		b, suffix, ok := parseName(i.Name)
		return ok && suffix == suffixLog && b == end
	})
}

// wholeUpTo returns the offset after the last batch of a file. With an error that matches isDamage, it is the offset
// after the last batch before the damage.
func (l *Log) wholeUpTo(name string, base int64) (end int64, err error) {
	f, err := l.o.FS.OpenRead(name)
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, f.Close()) }()
	return l.walkWhole(f, base)
}

func (l *Log) walkWhole(f vfs.File, due int64) (end int64, err error) {
	defer vfs.Catch(vfs.Arm(), f, &err)
	w := walker{f: f, limit: f.Size()}
	for pos := int64(0); pos < w.limit; {
		b, err := w.wholeAt(pos, due, l.o.Epoch)
		if err != nil {
			return due, err
		}
		pos += int64(len(b))
		due = b.LastOffset() + 1
	}
	return due, nil
}
