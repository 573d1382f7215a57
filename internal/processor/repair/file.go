package repair

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"slices"

	"github.com/runnelmq/runnel/internal/processor/export"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/look"
	"github.com/runnelmq/runnel/internal/processor/placement"
	"github.com/runnelmq/runnel/stream"
)

const (
	// progressStep is the number of lines between two reports of progress.
	progressStep = 4096
	// maxPositions bounds the positions of a file, which are held in memory.
	maxPositions = 1_000_000
	// mostNames is how many names of tables a message lists.
	mostNames = 50
)

// file is what an import has read: a stage for each shard of the target, and what they have in common.
type file struct {
	options *Options
	wall    int64
	// openStages is called at the first line, with the number of shards in the export, or 0 for a plain file.
	openStages func(exported int) ([]*stage, error)

	header       *export.Header // of the first shard; nil for a plain file
	parents      int            // the number of shards in the file
	stages       []*stage
	rule         *placement.Rule
	positions    map[stream.TopicPartition]form.Position
	inputs       map[string]bool // also those whose positions are left out
	unseen       map[string]bool // the names in Drop and Keep that no line has had
	unsplit      []string        // the first names for which the options choose no shard
	copied       []string        // the first names whose entries were copied to only some shards
	composite    []string        // the first names in ByKey that have keys of several parts
	isRuledOut   bool            // the Partitioner is not the one that has placed the keys
	hasMovedKeys bool            // one has gone to a shard that was not split from its own

	entries, dropped int64
	undecided        []string // the first names that a Recompute finds in neither Keep nor Drop
	// futureEntries counts those that are due after a replaced clock that was in the future, such as futureNow.
	futureEntries int64
	futureNow     int64
}

func newFile(o *Options, wall int64, openStages func(int) ([]*stage, error)) *file {
	f := &file{
		options: o, wall: wall, openStages: openStages,
		positions: map[stream.TopicPartition]form.Position{}, inputs: map[string]bool{}, unseen: map[string]bool{},
	}
	expected := o.Drop
	if o.Recompute { // a misspelt name in Drop leaves the right one undecided
		expected = o.Keep
	}
	for _, name := range expected {
		f.unseen[name] = true
	}
	return f
}

// read fills the stages. The positions are not among their records yet.
func (f *file) read(ctx context.Context, r io.Reader, progress look.Progress) error {
	err := export.Read(r, f.options.Table, func(line export.Line) error {
		if line.Number%progressStep == 0 {
			progress.Report("checking the file", int64(line.Number), 0)
		}
		if f.stages == nil {
			if err := f.begin(line.Header); err != nil {
				return err
			}
		}
		return cmp.Or(f.take(line), ctx.Err())
	})
	switch {
	case err != nil:
		return err
	case len(f.unseen) > 0:
		return fault.Invalid("the file has no table, window, timer or join named %q", slices.Sorted(maps.Keys(f.unseen)))
	case len(f.unsplit) > 0:
		return errUnsplit(f.unsplit)
	case f.hasMovedKeys && len(f.copied) > 0:
		return fault.Invalid(`keys change their shards, and the copies of %q would not follow them; delete "shard" from those lines, `+
			"and keep one line for each key", f.copied)
	}
	return nil
}

func (f *file) begin(h *export.Header) (err error) {
	f.header = h
	exported := 0
	if h != nil {
		exported = max(h.Shards, 1)
	}
	f.parents = max(exported, 1)
	if f.stages, err = f.openStages(exported); err != nil {
		return err
	}
	f.rule = placement.NewRule(f.options.Partitioner, len(f.stages))
	return nil
}

func (f *file) take(line export.Line) error {
	switch {
	case line.Header != nil && f.options.Partitioner != nil:
		f.isRuledOut = f.isRuledOut || slices.Contains(line.Header.RuledOut, f.rule.Name())
	case line.Position != nil:
		return f.takePosition(line)
	case line.Entry != nil:
		return f.takeEntry(line)
	case line.Shape != nil && !f.isWanted(line.Shape.Name):
		return nil
	}
	for s := range f.childrenOf(line) {
		if err := s.inherit(line); err != nil {
			return err
		}
	}
	return nil
}

func (f *file) takePosition(line export.Line) error {
	p := line.Position
	if _, isRepeated := f.positions[p.TopicPartition]; isRepeated {
		return line.Refuse(fmt.Errorf("an earlier line has %s too", p.TopicPartition))
	}
	if max(len(f.positions), len(f.inputs)) >= maxPositions {
		return line.Refuse(fmt.Errorf("the file has more than %d positions", maxPositions))
	}
	f.inputs[p.Topic] = true
	if f.options.replacesClock() {
		p.Newest = 0
	}
	if !f.options.Recompute {
		f.positions[p.TopicPartition] = p.Position
	}
	return nil
}

// isWanted reports whether the options let the lines of a name through.
func (f *file) isWanted(name string) bool {
	delete(f.unseen, name)
	if f.options.Recompute {
		return slices.Contains(f.options.Keep, name)
	}
	return !slices.Contains(f.options.Drop, name)
}

func (f *file) takeEntry(line export.Line) error {
	e := line.Entry
	if !f.isWanted(e.Declared()) {
		f.dropped++
		if !slices.Contains(f.options.Drop, e.Declared()) {
			f.undecided = noteName(f.undecided, e.Declared())
		}
		return nil
	}
	if f.options.replacesClock() && form.IsJoinClosed(e.Name) {
		return nil
	}
	f.entries++
	oldNow := f.stages[line.ShardIndex()%len(f.stages)].oldNow
	if f.options.replacesClock() && oldNow > f.wall && e.Due > oldNow && e.Due != form.Never {
		f.futureEntries++
		f.futureNow = oldNow
	}
	return f.placeEntry(line)
}

func noteName(names []string, name string) []string {
	if len(names) >= mostNames || slices.Contains(names, name) {
		return names
	}
	return append(names, name)
}
