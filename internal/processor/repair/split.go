package repair

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"

	"github.com/runnelmq/runnel/internal/processor/export"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/poll"
	"github.com/runnelmq/runnel/stream"
)

// This file gives each line of an import its shards. When m shards become n, shard i is the parent of those whose number modulo m is i.

func errUnsplit(names []string) error {
	return fault.Invalid("say which shard gets each entry of %q: --by-key (ImportOptions.ByKey) if its key is that of the input's records, "+
		"--by-first-part (ByFirstPart) if the first part of its key is, or --copy (Copy) for a table that each shard needs whole", names)
}

func (o *Options) validateSplit() error {
	names := slices.Concat(o.ByKey, o.ByFirstPart, o.Copy)
	slices.Sort(names)
	switch {
	case o.Shards < 0 || o.Shards > form.MaxShards:
		return fault.Invalid("a processor has 1 to %d shards, and not %d", form.MaxShards, o.Shards)
	case len(slices.Compact(slices.Clone(names))) < len(names):
		return fault.Invalid("a name may stand only once in --by-key (ByKey), --by-first-part (ByFirstPart) and --copy (Copy)")
	}
	return nil
}

// countShards returns the number of shards that the target gets. exported is as for file.openStages.
func (im *importer) countShards(ctx context.Context, exported int) (int, error) {
	count := cmp.Or(im.options.Shards, exported)
	startsOver := count == 1 && im.options.Recompute // it keeps no clock and no position, which could not be merged
	if exported > 0 && count%exported != 0 && !startsOver {
		return 0, fault.Invalid("the file has %d shards, and an import can only multiply them, as to %d or %d", exported, 2*exported, 3*exported)
	}
	if count > 0 {
		return count, nil
	}
	count, err := im.target.CountShards(ctx)
	if errors.Is(err, stream.ErrUnknownTopic) {
		return 1, nil
	}
	return count, err
}

// noteChoices notes the choices of a split that are probably not meant.
func (im *importer) noteChoices() {
	o := im.options
	if len(im.file.stages) == 1 && len(o.ByKey)+len(o.ByFirstPart)+len(o.Copy) > 0 {
		im.notef("the state gets no shards; to split it, add --shards (ImportOptions.Shards)")
	}
	if names := im.file.composite; len(names) > 0 {
		im.notef("%q have keys of several parts; unless the input's records have those whole keys, import again with --by-first-part", names)
	}
}

func (f *file) isSplit() bool { return len(f.stages) > f.parents }

// childrenOf yields the stages whose parent is a line's shard, or all if the line names none.
func (f *file) childrenOf(line export.Line) iter.Seq[*stage] {
	step := 1
	if line.Shard != nil {
		step = f.parents
	}
	return func(yield func(*stage) bool) {
		for i := line.ShardIndex(); i < len(f.stages); i += step {
			if !yield(f.stages[i]) {
				return
			}
		}
	}
}

// placeEntry adds an entry to the stages that the options choose. Without a choice, it can only stay in its shard.
func (f *file) placeEntry(line export.Line) error {
	e, o := line.Entry, f.options
	name := e.Declared()
	key := e.Key
	if e.HasJoinKeys() {
		key, _, _ = form.SplitJoinKey(key)
	}
	switch {
	case len(f.stages) == 1:
		return f.stages[0].addEntry(line)
	case form.IsJoinClosed(e.Name): // it is a part of the clock
		return f.copyEntry(line)
	case slices.Contains(o.ByKey, name):
		if strings.Contains(key, form.Separator) {
			f.composite = noteName(f.composite, name)
		}
		return f.placeByKey(line, key)
	case slices.Contains(o.ByFirstPart, name):
		return f.placeByKey(line, form.SplitParts(key)[0])
	case slices.Contains(o.Copy, name) && (e.Kind != form.KindTable || e.HasJoinKeys()):
		return fault.Invalid("only a table can be copied to each shard, and each copy of %q would fire", name)
	case slices.Contains(o.Copy, name):
		if line.Shard != nil {
			f.copied = noteName(f.copied, name)
		}
		return f.copyEntry(line)
	case f.isSplit() || f.isRuledOut || line.Shard == nil:
		f.unsplit = noteName(f.unsplit, name)
		return nil
	}
	s := f.stages[line.ShardIndex()]
	s.keepsPlaces = true
	return s.addEntry(line)
}

func (f *file) copyEntry(line export.Line) error {
	for s := range f.childrenOf(line) {
		if err := s.addEntry(line); err != nil {
			return err
		}
	}
	return nil
}

func (f *file) placeByKey(line export.Line, key string) error {
	record := &stream.Record{Key: []byte(key)}
	shard, err := f.rule.ShardOf(record)
	if err != nil {
		return err
	}
	f.hasMovedKeys = f.hasMovedKeys || (line.Shard != nil && shard%f.parents != line.ShardIndex())
	if f.hasMovedKeys && !f.options.replacesClock() {
		return line.Refuse(fmt.Errorf("its key belongs to shard %d, which does not come from its shard %d; so the choice for %q is wrong, or "+
			"--partitioner (ImportOptions.Partitioner) is not the program's; if the key is in the wrong shard now, "+
			"--reset-clock lets it move, but closed windows can then open again", shard, line.ShardIndex(), line.Entry.Declared()))
	}
	s := f.stages[shard]
	s.ruledOut = f.rule.RuleOut(s.ruledOut, record, shard)
	return s.addEntry(line)
}

// fitInputs checks the inputs of a split. It gives a position to each partition that was added since the export, or a shard with only
// such partitions would not know that it has inputs.
func (im *importer) fitInputs(inputs map[string]input) error {
	for _, topic := range slices.Sorted(maps.Keys(inputs)) {
		if err := im.target.CheckInput(topic, len(inputs[topic].partitions), len(im.file.stages)); err != nil {
			return fmt.Errorf(`%w; or if the program no longer reads it, delete its lines with "input"`, err)
		}
		for _, tp := range inputs[topic].partitions {
			if _, isKnown := im.file.positions[tp]; !isKnown && !im.options.Recompute {
				im.file.positions[tp] = form.Position{}
			}
		}
	}
	return nil
}

// checkUnread refuses a split after which a shard would wait at a record of another. It leaves out the partitions that are behind an
// open transaction, whose records the shards check anyway.
func (im *importer) checkUnread(ctx context.Context, inputs map[string]input, offsets stream.Offsets) error {
	starts, ends := stream.Offsets{}, stream.Offsets{}
	for _, in := range inputs {
		for _, tp := range in.partitions {
			if from := max(offsets[tp].Offset, in.starts[tp].Offset); from < in.ends[tp].Offset {
				starts[tp] = stream.OffsetMetadata{Offset: from}
				ends[tp] = in.ends[tp]
			}
		}
	}
	wayOut := "let the processor catch up first, and export again"
	if im.options.Recompute {
		wayOut = "add --shards 1 to compute again without shards, and split that state"
	}
	err := im.target.ReadInputs(ctx, starts, ends, poll.MaxBytes, func(r *stream.Record) error {
		if err := im.file.rule.Check(r, len(inputs[r.Topic].partitions), im.file.ruledOut); err != nil {
			return fmt.Errorf("%w: %s offset %d is unread, and %w; %s, or if its Input allows such records, add --allow-misplaced "+
				"(ImportOptions.AllowMisplaced)", ErrConflict, stream.TopicPartition{Topic: r.Topic, Partition: r.Partition}, r.Offset, err, wayOut)
		}
		return nil
	})
	if errors.Is(err, stream.ErrTimeout) {
		im.notef("not all unread input could be checked for misplaced keys: %v", err)
		return nil
	}
	return err
}

// ruledOut returns the partitioners that would not find the keys which the import has placed.
func (f *file) ruledOut() (names []string) {
	for _, s := range f.stages {
		names = append(names, s.ruledOut...)
	}
	return names
}
