package repair

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/follower"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/look"
	"github.com/runnelmq/runnel/stream"
)

// ErrConflict is state.ErrImportConflict.
var ErrConflict = errors.New("the import would lose or repeat work")

const forceHint = "add --force (ImportOptions.Force)"

// stoppedGroup describes the group of a processor, which may be missing. Errors: stream.ErrGroupNotEmpty.
func stoppedGroup(ctx context.Context, admin stream.Admin, name string) (stream.GroupInfo, error) {
	groups, err := admin.Groups(ctx, name)
	switch {
	case errors.Is(err, stream.ErrUnknownGroup):
		return stream.GroupInfo{}, nil
	case err != nil:
		return stream.GroupInfo{}, fault.About("group "+name, err)
	case groups[0].Queue != nil:
		return stream.GroupInfo{}, fmt.Errorf("%w: %s is the name of a queue", stream.ErrInconsistentProtocol, name)
	case len(groups[0].Members) > 0:
		return stream.GroupInfo{}, fmt.Errorf("%w: processor %s is running; stop all its instances but the readers, and wait "+
			"10 s for one that was killed", stream.ErrGroupNotEmpty, name)
	}
	return groups[0], nil
}

// isOfProcessor reports whether a processor has committed one of a group's offsets.
func isOfProcessor(group stream.GroupInfo) bool {
	for _, offset := range group.Offsets {
		if strings.HasPrefix(offset.Metadata, form.MetadataPrefix) {
			return true
		}
	}
	return false
}

// checkRecomputable names what Recompute leaves out, and refuses that for a processor without inputs.
func (im *importer) checkRecomputable() error {
	names := im.stage.droppedNames
	if !im.options.Recompute || len(names) == 0 {
		return nil
	}
	if len(im.stage.inputs) == 0 && !im.options.Force {
		return fmt.Errorf("%w: the file has no input from which %q could be computed again; name them in --keep (ImportOptions.Keep), or %s",
			ErrConflict, names, forceHint)
	}
	im.notef("%q begin empty, also of all that Update has written there", names)
	return nil
}

// checkGroups returns the groups of the target and of the source, unless one of them is running.
func (im *importer) checkGroups(ctx context.Context) (target, source stream.GroupInfo, err error) {
	target, err = stoppedGroup(ctx, im.target.Admin, im.target.Name)
	if err == nil && im.stage.header != nil {
		source, err = stoppedGroup(ctx, im.target.Admin, im.stage.header.Processor)
	}
	return target, source, err
}

// checkStates checks the target and the source against the file. It returns the target's last checkpoint.
func (im *importer) checkStates(ctx context.Context, targetGroup stream.GroupInfo) (form.Checkpoint, error) {
	last, err := im.checkTarget(ctx, targetGroup)
	if h := im.stage.header; err == nil && h != nil && h.Processor != im.target.Name {
		err = im.checkSource(ctx)
	}
	if count := im.stage.futureEntries; count > 0 {
		im.notef(`%d keys, windows and timers keep their due times after the old clock, %s; if those are wrong too, correct "due" in the `+
			"file and import it again", count, form.FormatTime(im.stage.oldNow))
	}
	return last, err
}

func (im *importer) checkTarget(ctx context.Context, group stream.GroupInfo) (form.Checkpoint, error) {
	name, o := im.target.Name, im.options
	isSource := im.stage.header != nil && im.stage.header.Processor == name
	_, err := im.target.Describe(ctx)
	if errors.Is(err, stream.ErrUnknownTopic) {
		if len(group.Offsets) > 0 && !isOfProcessor(group) && !isSource && !o.Force {
			return form.Empty(), fmt.Errorf("%w: %s is the name of a consumer group; to replace its offsets, %s", ErrConflict, name, forceHint)
		}
		return form.Empty(), nil
	}
	if err == nil {
		err = im.target.CheckWritable(ctx)
	}
	if err != nil {
		return form.Empty(), err
	}
	mark, err := im.target.Last(ctx)
	if err != nil {
		return form.Empty(), errUnreadable(im.target, err)
	}
	if isSource {
		im.noteErasures(mark.Checkpoint)
	}
	return mark.Checkpoint, im.checkOverwriting(ctx, mark.Checkpoint, isSource)
}

// checkOverwriting returns nil if the options allow the import to take the place of the target's state.
func (im *importer) checkOverwriting(ctx context.Context, last form.Checkpoint, isSource bool) error {
	name := im.target.Name
	o, s := im.options, im.stage
	isFromFile := last.Imported == s.fileID() // and has not run since
	isRepeated := isFromFile && last.Digest == s.digest
	if last.IsImporting || isRepeated || (o.Replace && o.Force) {
		return nil
	}
	if last.Digest.Keys == 0 { // it is empty, unless it has lost its later checkpoints
		if isIntact, err := im.isIntact(ctx, name); isIntact || err != nil {
			return err
		}
	}
	if !o.Replace {
		return fmt.Errorf("%w: processor %s has a state; import into another name, or replace all of that state with --replace "+
			"(ImportOptions.Replace)", ErrConflict, name)
	}

	if s.header != nil && (isFromFile || last.Digest == s.header.Digest()) {
		return nil
	}
	if isSource && (last.History == s.header.History || last.Number == 0) {
		isIntact, err := im.isIntact(ctx, name)
		if err != nil || (!isIntact && s.header.Number >= last.Number) {
			return err
		}
		if !isIntact {
			return fmt.Errorf("%w: the file lacks the last %d commits of processor %s, whose topic is damaged; export from a cache "+
				"that has them, or to go on without them, %s", ErrConflict, last.Number-s.header.Number, name, forceHint)
		}
	}
	return fmt.Errorf("%w: the file is no export of the present state of processor %s, all of which would be lost; run %s to "+
		"keep a copy, and then either import that copy with your changes, or %s", ErrConflict, name,
		im.target.Advice().Command("export", "--file", name+"-present.jsonl"), forceHint)
}

// checkSource checks a source that has another name than the target.
func (im *importer) checkSource(ctx context.Context) error {
	h := im.stage.header
	source := follower.NewSource(im.target.Client, h.Processor, im.target.Logger, nil)
	mark, err := source.Last(ctx)
	if errors.Is(err, stream.ErrUnknownTopic) {
		return nil
	}
	if err != nil && !isDamage(err) {
		return err
	}
	last := mark.Checkpoint
	im.noteErasures(last)

	hasPassed := last.Number > h.Number && last.Digest != h.Digest()
	if hasPassed && !im.options.Recompute && !im.options.Force {
		isIntact, err := im.isIntact(ctx, h.Processor)
		if err != nil {
			return err
		}
		if isIntact {
			return fmt.Errorf("%w: processor %s has gone on since this export; run %s and import that file, or %s", ErrConflict,
				h.Processor, source.Advice().Command("export", "--file", h.Processor+"-present.jsonl"), forceHint)
		}
	}
	if hasPassed {
		im.noteLaterCommits(last)
	}
	im.notef("processor %s is still there, and only one of the two may run; once %s works, %s", h.Processor, im.target.Name,
		source.Advice().Delete())
	return nil
}

// isIntact loads the state of a processor, and reports whether its topic adds up and has not lost its end.
func (im *importer) isIntact(ctx context.Context, name string) (bool, error) {
	loaded := look.NewCopy(im.target.Client, name, nil)
	defer loaded.Close()
	snapshot, err := loaded.Snapshot(ctx, im.progress)
	if isDamage(err) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	defer snapshot.Close()
	givenUp, err := look.FindGivenUp(ctx, im.target.Client, name)
	return !givenUp.IsAfter(snapshot.Offset), err
}

func isDamage(err error) bool { return fault.IsAny(err, stream.ErrCorrupt, fault.ErrImporting) }

func (im *importer) noteLaterCommits(source form.Checkpoint) {
	if h := im.stage.header; source.Number > h.Number {
		im.notef("the file lacks the last %d commits of processor %s, and what Update has written in them", source.Number-h.Number, h.Processor)
	}
}

func (im *importer) noteErasures(source form.Checkpoint) {
	if h := im.stage.header; source.HasErasedSince(form.Checkpoint{Erasures: h.Erasures, ErasedAt: h.ErasedAt}, im.stage.wall) {
		im.notef("processor %s has erased keys after the commit that the file has; erase them again, and delete the file", h.Processor)
	}
}

// errUnreadable adds the way out to the error of a target whose topic is too damaged to be overwritten.
func errUnreadable(target *follower.Source, err error) error {
	if !errors.Is(err, stream.ErrCorrupt) {
		return err
	}
	return fmt.Errorf("the old state cannot be read: %w; %s, and import again", err, target.Advice().Delete())
}
