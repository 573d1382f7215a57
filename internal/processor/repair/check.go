package repair

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/export"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/follower"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/look"
	"github.com/runnelmq/runnel/stream"
)

// ErrConflict refuses an import unless one of the Options allows it. The error names that option.
var ErrConflict = errors.New("the import would lose or repeat work")

const forceHint = "add --force (ImportOptions.Force)"

// stoppedGroup describes the group of a processor, which may be missing. Errors: stream.ErrGroupNotEmpty.
func stoppedGroup(ctx context.Context, admin stream.Admin, name string) (stream.GroupInfo, error) {
	groups, err := admin.Groups(client.WithoutLag(ctx), name)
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

// checkRecomputable refuses a Recompute until the options say what becomes of all that the input may not give back as it was.
func (im *importer) checkRecomputable(ctx context.Context) error {
	if !im.options.Recompute {
		return nil
	}
	var questions []string
	if names := im.file.undecided; len(names) > 0 {
		questions = append(questions, fmt.Sprintf("say what becomes of %q: name those that only Update writes in --keep (Keep), since no "+
			"input brings them back, and those that the handlers compute in --drop (Drop)", names))
	}
	if !im.options.AllowReturned && im.hasHadDeadLetters(ctx) {
		questions = append(questions, "the processor has made dead letters, and one that you have produced again counts twice if its "+
			"original now succeeds too; let the handler skip the records with the header __dlq.errors.offset if that can happen, and "+
			"add --allow-returned (ImportOptions.AllowReturned)")
	}
	if len(questions) > 0 {
		return fmt.Errorf("%w: %s", ErrConflict, strings.Join(questions, "; also, "))
	}
	return nil
}

// hasHadDeadLetters also looks at their topic, since an earlier Recompute has reset the count. The import needs no right to that topic,
// so it ignores errors.
func (im *importer) hasHadDeadLetters(ctx context.Context) bool {
	if slices.ContainsFunc(im.file.stages, func(s *stage) bool { return s.header != nil && s.header.Dead > 0 }) {
		return true
	}
	dead, _ := im.describeInput(ctx, im.target.Name+kafka.DeadTopicSuffix)
	return slices.ContainsFunc(dead.partitions, func(tp stream.TopicPartition) bool { return dead.ends[tp].Offset > 0 })
}

// checkGroups returns the groups of the target and of the source, unless one of them is running.
func (im *importer) checkGroups(ctx context.Context) (target, source stream.GroupInfo, err error) {
	target, err = stoppedGroup(ctx, im.target.Admin, im.target.Name)
	if err == nil && im.file.header != nil {
		source, err = stoppedGroup(ctx, im.target.Admin, im.file.header.Processor)
	}
	return target, source, err
}

// checkStates checks the target and the source against the file. It gives each stage the target's last checkpoint.
func (im *importer) checkStates(ctx context.Context, targetGroup stream.GroupInfo) error {
	f := im.file
	if err := im.checkTopic(ctx, targetGroup); err != nil {
		return err
	}
	for _, s := range f.stages[:im.partitions] {
		if err := im.checkTarget(ctx, s); err != nil {
			return err
		}
	}
	if f.header != nil && !im.isSource() {
		for _, shard := range form.AllShards(min(f.parents, len(f.stages))) {
			if err := im.checkSource(ctx, shard); err != nil {
				return err
			}
		}
	}
	if f.futureEntries > 0 {
		im.notef(`%d keys, windows and timers keep their due times after the old clock, %s; if those are wrong too, correct "due" in the `+
			"file and import it again", f.futureEntries, form.FormatTime(f.futureNow))
	}
	return nil
}

// isSource reports whether the file is an export of the target.
func (im *importer) isSource() bool {
	return im.file.header != nil && im.file.header.Processor == im.target.Name
}

// checkTopic checks the target's state topic, which may be missing, and counts its partitions.
func (im *importer) checkTopic(ctx context.Context, group stream.GroupInfo) error {
	name := im.target.Name
	_, err := im.target.Describe(ctx)
	if errors.Is(err, stream.ErrUnknownTopic) {
		if len(group.Offsets) > 0 && !isOfProcessor(group) && !im.isSource() && !im.options.Force {
			return fmt.Errorf("%w: %s is the name of a consumer group; to replace its offsets, %s", ErrConflict, name, forceHint)
		}
		return nil
	}
	infos, err := im.target.Admin.Topics(ctx, im.target.Partition().Topic)
	if err != nil {
		return err
	}
	im.partitions = infos[0].Partitions
	if im.partitions > len(im.file.stages) {
		return fault.Invalid("the state topic %s has %d partitions, and the import needs %d, one for each shard; add --shards %d "+
			"(ImportOptions.Shards), or to give up the present state, %s, and import again",
			infos[0].Name, im.partitions, len(im.file.stages), im.partitions, im.target.Advice().Delete())
	}
	return follower.CheckSettings(infos[0])
}

func (im *importer) checkTarget(ctx context.Context, s *stage) error {
	mark, err := s.target.Last(ctx)
	if err != nil {
		return errUnreadable(s.target, err)
	}
	s.last = mark.Checkpoint
	if im.isSource() {
		im.noteErasures(s.header, s.last)
	}
	return im.checkOverwriting(ctx, s)
}

// checkOverwriting returns nil if the options allow a stage to take the place of the target's state.
func (im *importer) checkOverwriting(ctx context.Context, s *stage) error {
	name := im.target.Name
	o, last := im.options, s.last
	isFromFile := last.Imported == s.fileID() // and has not run since
	isRepeated := isFromFile && last.Digest == s.digest
	if last.IsImporting || isRepeated || (o.Replace && o.Force) {
		return nil
	}
	if last.Digest.Keys == 0 { // it is empty, unless it has lost its later checkpoints
		if isIntact, err := im.isIntact(ctx, s.target); isIntact || err != nil {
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
	if im.isSource() && (last.History == s.header.History || last.Number == 0) {
		isIntact, err := im.isIntact(ctx, s.target)
		if err != nil || (!isIntact && s.header.Number >= last.Number) {
			return err
		}
		if !isIntact {
			return fmt.Errorf("%w: the file lacks the last %d commits of processor %s, whose topic is damaged; export from a cache "+
				"that has them, or to continue without them, %s", ErrConflict, last.Number-s.header.Number, name, forceHint)
		}
	}
	return fmt.Errorf("%w: the file is not an export of the present state of processor %s, all of which would be lost; run %s to "+
		"keep a copy, and then either import that copy with your changes, or %s", ErrConflict, name,
		im.target.Advice().Command("export", "--file", name+"-present.jsonl"), forceHint)
}

// checkSource checks a source that has another name than the target.
func (im *importer) checkSource(ctx context.Context, shard form.Shard) error {
	h := im.file.stages[shard.Index].header
	source := follower.NewSource(im.target.Client, h.Processor, im.target.Logger, nil).OfShard(shard)
	mark, err := source.Last(ctx)
	if errors.Is(err, stream.ErrUnknownTopic) {
		return nil
	}
	if err != nil && !isDamage(err) {
		return err
	}
	last := mark.Checkpoint
	im.noteErasures(h, last)

	hasPassed := last.Number > h.Number && last.Digest != h.Digest()
	if hasPassed && !im.options.Recompute && !im.options.Force {
		isIntact, err := im.isIntact(ctx, source)
		if err != nil {
			return err
		}
		if isIntact {
			return fmt.Errorf("%w: processor %s has committed changes since this export; run %s and import that file, or %s", ErrConflict,
				h.Processor, source.Advice().Command("export", "--file", h.Processor+"-present.jsonl"), forceHint)
		}
	}
	if hasPassed {
		im.notef("the file lacks the last %d commits of processor %s, and what Update has written in them", last.Number-h.Number, h.Processor)
	}
	im.notef("processor %s is still there, and only one of the two may run; once %s works, %s", h.Processor, im.target.Name,
		source.Advice().Delete())
	return nil
}

// isIntact loads a state, and reports whether its records add up and have not lost their end.
func (im *importer) isIntact(ctx context.Context, s *follower.Source) (bool, error) {
	checkpoint, err := look.CheckShard(ctx, s.Client, s.Name, s.Shard, im.progress)
	if isDamage(err) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	givenUp, err := look.FindGivenUp(ctx, s.Client, s.Name, s.Shard)
	return !givenUp.IsAfter(checkpoint), err
}

func isDamage(err error) bool { return fault.IsAny(err, stream.ErrCorrupt, fault.ErrImporting) }

func (im *importer) noteErasures(h *export.Header, source form.Checkpoint) {
	if source.HasErasedSince(form.Checkpoint{Erasures: h.Erasures, ErasedAt: h.ErasedAt}, im.file.wall) {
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
