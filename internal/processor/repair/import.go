// Package repair imports and deletes the state of a processor that is stopped.
//
// An import has four steps, of which only the last changes anything:
//
//  1. It reads the whole file into a temporary cache, the stage (stage.go).
//  2. It finds the offsets that the target's group gets (offsets.go).
//  3. It fences the target's last writer, and checks that no state would be lost or counted twice (check.go).
//  4. It commits a checkpoint that says "importing", sets the offsets, writes the stage and a tombstone for each other key in
//     transactions of the usual size, and commits the final checkpoint (write.go).
//
// Between the two checkpoints, no instance and no reader uses the topic, and any import may overwrite it.
package repair

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"time"

	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/follower"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/look"
	"github.com/runnelmq/runnel/internal/processor/poll"
	"github.com/runnelmq/runnel/stream"
)

// Options has the fields of state.ImportOptions.
type Options struct {
	Drop       []string
	Recompute  bool
	Keep       []string
	Table      string
	ResetClock bool
	Clock      time.Time
	Replace    bool
	Force      bool
	DryRun     bool
	Logger     *slog.Logger
}

func (o *Options) validate(wall int64) error {
	switch {
	case len(o.Keep) > 0 && !o.Recompute:
		return fault.Invalid("--keep (Keep) needs --recompute (Recompute); to leave out some tables only, use --drop (Drop)")
	case o.Recompute && (len(o.Drop) > 0 || o.Table != ""):
		return fault.Invalid("--recompute (Recompute) takes an export, and drops all that --keep (Keep) does not name")
	case !o.Clock.IsZero() && (o.ResetClock || o.Recompute):
		return fault.Invalid("the clock cannot both begin again and be set to a time")
	case form.Millis(o.Clock) > wall+time.Minute.Milliseconds():
		return fault.Invalid("the new clock, %s, is in the future", o.Clock.Format(time.RFC3339))
	}
	return nil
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
	target   *follower.Source
	options  *Options
	progress look.Progress
	stage    *stage
	notes    []string
}

// Import is state.Import.
func Import(ctx context.Context, c stream.Client, name string, r io.Reader, o Options, progress look.Progress) (Report, error) {
	target := follower.NewSource(c, name, o.Logger, progress.OfOffsets("reading the old state"))
	if err := errors.Join(fault.CheckName(name), o.validate(target.Wall())); err != nil {
		return Report{}, err
	}
	if _, err := stoppedGroup(ctx, target.Admin, name); err != nil { // before a long read of the file
		return Report{}, err
	}

	dir := follower.OpenScratch(target.Logger)
	defer dir.Close()
	staged, err := dir.OpenCache()
	if err != nil {
		return Report{}, follower.AboutScratch(err)
	}
	defer staged.Close()

	im := &importer{target: target, options: &o, progress: progress, stage: newStage(staged, &o, target.Wall())}
	if err := im.run(ctx, r); err != nil {
		return Report{}, follower.AboutScratch(err)
	}
	return Report{Entries: im.stage.entries, Dropped: im.stage.dropped, Positions: len(im.stage.positions), Notes: im.notes}, nil
}

func (im *importer) run(ctx context.Context, r io.Reader) error {
	if err := im.stage.fill(ctx, r, im.progress); err != nil {
		return err
	}
	if err := im.checkRecomputable(); err != nil {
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

	var producer stream.Producer
	if !im.options.DryRun { // it also ends the transaction of an import that was killed
		config := stream.ProducerConfig{TransactionalID: im.target.Partition().Topic}
		if producer, err = im.target.Client.NewProducer(ctx, config); err != nil {
			return err
		}
		defer poll.Close(producer)
	}
	last, err := im.checkStates(ctx, targetGroup)
	if err != nil || im.options.DryRun {
		return err
	}
	w := &writer{target: im.target, producer: producer, stage: im.stage, progress: im.progress}
	return w.write(ctx, last, func() error { return im.replaceOffsets(ctx, targetGroup.Offsets, offsets) })
}

func (im *importer) notef(format string, args ...any) {
	im.notes = append(im.notes, fmt.Sprintf(format, args...))
}
