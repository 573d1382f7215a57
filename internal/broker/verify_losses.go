package broker

import (
	"cmp"
	"context"
	"path"
	"slices"

	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// GivenUpEnd returns the offset after the last one that a state topic's partition has lost to a repair, SkipCorrupt, DeleteRecords or
// retention. It is 0 if there is no sign of such a loss, and then no record was read.
func (v *Verifier) GivenUpEnd(ctx context.Context, p *Partition) (int64, error) {
	f, err := p.Log()
	if err != nil {
		return 0, err
	}
	if err := v.b.beginCall(); err != nil {
		return 0, err
	}
	defer v.b.endCall()
	skips, err := p.skips()
	if err != nil {
		return 0, err
	}

	// The ranges are unknown beside a writer, and after a repair that has stored none. Then any gap may be from the repair.
	if len(skips) == 0 && v.hasReplacedFiles(p) {
		return f.lastGapEnd(ctx)
	}
	givenUp, end, _ := f.Bounds()
	for _, r := range skips {
		givenUp = max(givenUp, min(r.To, end))
	}
	return givenUp, nil
}

// hasReplacedFiles reports whether a repair still keeps old files of the partition. One that this user may not read does not count.
func (v *Verifier) hasReplacedFiles(p *Partition) bool {
	root := path.Join(v.b.o.Dir, datadir.Repair)
	repairs, _ := v.b.o.FS.List(root)
	return slices.ContainsFunc(repairs, func(repair vfs.Info) bool {
		_, err := v.b.o.FS.Stat(path.Join(root, repair.Name, datadir.RepairOld, datadir.Topics, p.tp.String()))
		return err == nil
	})
}

// lastGapEnd returns the offset after the last batch without records, or the log start.
func (f *LogHandle) lastGapEnd(ctx context.Context) (int64, error) {
	gapEnd, end, _ := f.Bounds()
	cursor := f.NewCursor(gapEnd)
	defer cursor.Close()
	note := func(b batch.Batch) (err error) {
		defer vfs.Catch(vfs.Arm(), cursor.File(), &err)
		if b.Empty() {
			gapEnd = cursor.Offset()
		}
		return nil
	}
	for {
		b, err := cursor.Next(end)
		if b != nil && err == nil {
			err = note(b)
		}
		if err := cmp.Or(f.ReadError(err), ctx.Err()); err != nil || b == nil {
			return gapEnd, err
		}
	}
}
