// Package repair imports and deletes the state of a processor that is stopped.
//
// An import has four steps, of which only the last changes anything:
//
//  1. It reads the whole file into a temporary cache for each shard, its stage (file.go, split.go, stage.go).
//  2. It finds the offsets that the target's group gets (offsets.go).
//  3. It fences the target's last writer, and checks that no state would be lost or counted twice (check.go).
//  4. It commits a checkpoint that says "importing", sets the offsets, writes the stage and a tombstone for each other key in
//     transactions of the usual size, and commits the final checkpoint (write.go).
//
// Between the two checkpoints, no instance and no reader uses the topic, and any import may overwrite it. All shards get their final
// checkpoints in one transaction.
package repair

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/follower"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/look"
	"github.com/runnelmq/runnel/internal/processor/poll"
	"github.com/runnelmq/runnel/stream"
)

// Options has the fields of state.ImportOptions.
type Options struct {
	Drop                     []string
	Recompute                bool
	Keep                     []string
	AllowReturned            bool
	Table                    string
	ResetClock               bool
	Clock                    time.Time
	Shards                   int
	ByKey, ByFirstPart, Copy []string
	Partitioner              stream.Partitioner
	AllowMisplaced           bool
	Replace                  bool
	Force                    bool
	DryRun                   bool
	Logger                   *slog.Logger
}

func (o *Options) validate(wall int64) error {
	switch {
	case len(o.Keep) > 0 && !o.Recompute:
		return fault.Invalid("--keep (Keep) needs --recompute (Recompute); to leave out some tables only, use --drop (Drop)")
	case o.AllowReturned && !o.Recompute:
		return fault.Invalid("--allow-returned (ImportOptions.AllowReturned) needs --recompute (Recompute)")
	case o.Recompute && o.Table != "":
		return fault.Invalid("--recompute (Recompute) takes an export")
	case slices.ContainsFunc(o.Keep, func(name string) bool { return slices.Contains(o.Drop, name) }):
		return fault.Invalid("--keep (Keep) and --drop (Drop) have a name in common")
	case !o.Clock.IsZero() && (o.ResetClock || o.Recompute):
		return fault.Invalid("the clock cannot both begin again and be set to a time")
	case form.Millis(o.Clock) > wall+time.Minute.Milliseconds():
		return fault.Invalid("the new clock, %s, is in the future", o.Clock.Format(time.RFC3339))
	}
	return o.validateSplit()
}

// replacesClock reports whether the file's clock is left out, with all marks of what it has closed.
func (o *Options) replacesClock() bool { return o.ResetClock || o.Recompute || !o.Clock.IsZero() }

// Report has the fields of state.ImportReport.
type Report struct {
	Entries   int64
	Dropped   int64
	Positions int
	Notes     []string
}

// importer is one call of Import.
type importer struct {
	target     *follower.Source
	options    *Options
	progress   look.Progress
	dir        *follower.Directory
	caches     []cache.Cache
	file       *file
	partitions int // of the state topic, before the import
	notes      []string
}

// Import writes the file in r into the state of a processor that is stopped, in the steps of the package doc.
func Import(ctx context.Context, c stream.Client, name string, r io.Reader, o Options, progress look.Progress) (Report, error) {
	target := follower.NewSource(c, name, o.Logger, progress.OfOffsets("reading the old state"))
	if err := errors.Join(fault.CheckName(name), o.validate(target.Wall())); err != nil {
		return Report{}, err
	}
	if _, err := stoppedGroup(ctx, target.Admin, name); err != nil { // before a long read of the file
		return Report{}, err
	}

	im := &importer{target: target, options: &o, progress: progress, dir: follower.OpenScratch(target.Logger)}
	defer im.close()
	f := newFile(&o, target.Wall(), func(exported int) ([]*stage, error) { return im.openStages(ctx, exported) })
	im.file = f
	if err := im.run(ctx, r); err != nil {
		return Report{}, follower.AboutScratch(err)
	}
	return Report{Entries: f.entries, Dropped: f.dropped, Positions: len(f.positions), Notes: im.notes}, nil
}

func (im *importer) openStages(ctx context.Context, exported int) (stages []*stage, _ error) {
	count, err := im.countShards(ctx, exported)
	if err != nil {
		return nil, err
	}
	im.target.Budget = cache.NewBudget(count)
	for _, shard := range form.AllShards(count) {
		target := im.target.OfShard(shard)
		staged, err := im.dir.OfShard(target).OpenCache()
		if err != nil {
			return nil, err
		}
		im.caches = append(im.caches, staged)
		stages = append(stages, newStage(target, staged, im.options))
	}
	return stages, nil
}

func (im *importer) close() {
	for _, c := range im.caches {
		c.Close()
	}
	im.dir.Close()
}

func (im *importer) run(ctx context.Context, r io.Reader) error {
	if err := im.file.read(ctx, r, im.progress); err != nil {
		return err
	}
	im.noteChoices()
	if err := im.checkRecomputable(ctx); err != nil {
		return err
	}
	targetGroup, sourceGroup, err := im.checkGroups(ctx)
	if err != nil {
		return err
	}
	offsets, err := im.findOffsets(ctx, sourceGroup.Offsets)
	if err != nil {
		return err
	}

	w := &writer{stages: im.file.stages, progress: im.progress, size: internals.TxnSizeFor(im.target.Client, 0)}
	if !im.options.DryRun {
		if err := w.fence(ctx); err != nil {
			return err
		}
		defer poll.Close(w.producer)
	}
	if err := im.checkStates(ctx, targetGroup); err != nil || im.options.DryRun {
		return err
	}
	return w.write(ctx, im.partitions, func() error { return im.replaceOffsets(ctx, targetGroup.Offsets, offsets) })
}

// notef adds a note, unless another shard has had the same.
func (im *importer) notef(format string, args ...any) {
	if note := fmt.Sprintf(format, args...); !slices.Contains(im.notes, note) {
		im.notes = append(im.notes, note)
	}
}
