package repair

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"

	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/export"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/look"
	"github.com/runnelmq/runnel/stream"
)

const (
	// progressStep is the number of lines between two reports of progress.
	progressStep = 4096
	// maxPositions bounds the positions of a file, which are held in memory.
	maxPositions = 1_000_000
)

// stage is the state that an import writes, as the records of the state topic.
type stage struct {
	options *Options
	wall    int64
	records *buffer
	digest  form.Digest
	highest string // of the keys of shapes and entries so far

	header    *export.Header // nil for a plain file
	clock     form.Clock
	oldNow    int64 // of the file's clock
	positions map[stream.TopicPartition]form.Position
	inputs    map[string]bool // also those whose positions are left out
	unseen    map[string]bool // the names in Drop and Keep that no line has had
	usesWall  bool

	entries, dropped int64
	droppedNames     []string // the first of them
	// futureEntries counts those that are due after a replaced clock that was in the future.
	futureEntries int64
}

func newStage(c cache.Cache, o *Options, wall int64) *stage {
	s := &stage{
		options: o, wall: wall, records: newBuffer(c), clock: form.Empty().Clock,
		positions: map[stream.TopicPartition]form.Position{}, inputs: map[string]bool{}, unseen: map[string]bool{},
	}
	for _, name := range slices.Concat(o.Drop, o.Keep) {
		s.unseen[name] = true
	}
	if !o.Clock.IsZero() {
		now := form.Millis(o.Clock)
		s.clock = form.Clock{Now: now, Closed: now, Newest: now, LastRecord: wall, NowAtLastRecord: now}
	}
	return s
}

// fill reads a file. Its positions are not among the records yet.
func (s *stage) fill(ctx context.Context, r io.Reader, progress look.Progress) error {
	err := export.Read(r, s.options.Table, func(line export.Line) error {
		if line.Number%progressStep == 0 {
			progress.Report("checking the file", int64(line.Number), 0)
		}
		return cmp.Or(s.take(line), ctx.Err())
	})
	if err == nil && len(s.unseen) > 0 {
		return fault.Invalid("the file has no table, window, timer or join named %q", slices.Sorted(maps.Keys(s.unseen)))
	}
	return err
}

func (s *stage) take(line export.Line) error {
	switch {
	case line.Header != nil:
		s.header = line.Header
		return nil
	case line.Clock != nil:
		return s.takeClock(line)
	case line.Position != nil:
		return s.takePosition(line)
	case line.Shape != nil:
		return s.takeShape(line)
	}
	return s.takeEntry(line)
}

func (s *stage) takeClock(line export.Line) error {
	s.oldNow = line.Clock.Now
	if s.options.replacesClock() {
		return nil
	}
	if line.Clock.Closed > line.Clock.Now {
		return line.Refuse(errors.New("other lines depend on the clock too, so set it back with --clock or --reset-clock (ImportOptions)"))
	}
	s.clock = *line.Clock
	return nil
}

func (s *stage) takePosition(line export.Line) error {
	p := line.Position
	if _, isRepeated := s.positions[p.TopicPartition]; isRepeated {
		return line.Refuse(fmt.Errorf("an earlier line has %s too", p.TopicPartition))
	}
	if max(len(s.positions), len(s.inputs)) >= maxPositions {
		return line.Refuse(fmt.Errorf("the file has more than %d positions", maxPositions))
	}
	s.inputs[p.Topic] = true
	if s.options.replacesClock() {
		p.Newest = 0
	}
	if !s.options.Recompute {
		s.positions[p.TopicPartition] = p.Position
	}
	return nil
}

// isWanted reports whether the options let the lines of a name through.
func (s *stage) isWanted(name string) bool {
	delete(s.unseen, name)
	if s.options.Recompute {
		return slices.Contains(s.options.Keep, name)
	}
	return !slices.Contains(s.options.Drop, name)
}

func (s *stage) takeShape(line export.Line) error {
	shape := line.Shape
	if !s.isWanted(shape.Name) {
		return nil
	}
	if s.options.replacesClock() {
		shape.Closed = form.None
	}
	return s.addOnce(line, form.ShapeKey(shape.Name), shape.Encode())
}

func (s *stage) takeEntry(line export.Line) error {
	e := line.Entry
	if !s.isWanted(e.Declared()) {
		s.noteDropped(e.Declared())
		return nil
	}
	if s.options.replacesClock() && form.IsJoinClosed(e.Name) {
		return nil
	}
	s.entries++
	s.usesWall = s.usesWall || e.IsByWall
	if s.options.replacesClock() && s.oldNow > s.wall && e.Due > s.oldNow && e.Due != form.Never {
		s.futureEntries++
	}

	key := form.Key(e.Kind, e.Name, e.Key)
	if e.Kind == form.KindWindow {
		key = form.WindowKey(e.Name, e.Key, e.Start)
	}
	entry := form.Entry{Due: e.Due, Listed: e.Due, IsByWall: e.IsByWall, Value: e.Value}
	if e.IsOff && s.clock.Drain != "" {
		entry.Listed = form.Never
	}
	if err := s.addOnce(line, key, entry.Encode()); err != nil || entry.Listed == form.Never {
		return err
	}
	return s.add(form.ListingKey(form.ListOf(key, entry.IsByWall), key, entry.Listed), form.ListingValue)
}

func (s *stage) noteDropped(name string) {
	const mostNames = 50
	s.dropped++
	if len(s.droppedNames) < mostNames && !slices.Contains(s.droppedNames, name) {
		s.droppedNames = append(s.droppedNames, name)
	}
}

// addOnce is add for a key that the file may have twice. An export is sorted, so most keys need no look at the earlier ones.
func (s *stage) addOnce(line export.Line, key string, value []byte) error {
	if key <= s.highest {
		isRepeated, err := s.records.has(key)
		if err != nil {
			return err
		}
		if isRepeated {
			name, _, _ := form.SplitKey(key)
			userKey, _ := form.UserKey(key)
			return line.Refuse(fmt.Errorf("an earlier line has the key %.100q of %q too", userKey, name))
		}
	}
	s.highest = max(s.highest, key)
	return s.add(key, value)
}

func (s *stage) add(key string, value []byte) error {
	s.digest.Add(key, value)
	return s.records.set(key, value)
}

// fileID returns form.Checkpoint.Imported.
func (s *stage) fileID() uint64 {
	if s.header == nil {
		return 1
	}
	return max(s.header.ID, 1)
}

// finalCheckpoint returns the checkpoint that ends the import, given the target's name, its last checkpoint before the import, and
// the ID of the one that has begun it.
func (s *stage) finalCheckpoint(name string, last form.Checkpoint, begun uint64) form.Checkpoint {
	c := form.Checkpoint{
		Format: form.FirstFormat, Number: last.Number + 1, ID: form.NewID(), Previous: begun,
		Digest: s.digest, Clock: s.clock, Erasures: last.Erasures, ErasedAt: last.ErasedAt, Outputs: last.Outputs, Imported: s.fileID(),
	}
	c.History, c.Parent = s.historyAfter(name, last)
	if s.usesWall || s.clock.Drain != "" {
		c.Format = form.TimeFormat
	}
	h := s.header
	if h == nil {
		return c
	}
	c.Number = max(c.Number, h.Number+1)
	// The erasures of another processor must not cost the target its kept caches.
	if h.Processor == name {
		c.ErasedAt = max(c.ErasedAt, h.ErasedAt)
		c.Erasures = max(c.Erasures, h.Erasures)
	}
	if !s.options.Recompute {
		c.Late, c.Dead = h.Late, h.Dead
	}
	if s.digest.Keys >= h.Keys && !h.AcceptsLoss {
		c.Origin = h.ID
	}
	return c
}

// historyAfter continues the target's history if the file is the export of its last checkpoint. Otherwise a cache may have something
// that the file lacks, and a new history makes its instance keep it aside.
func (s *stage) historyAfter(name string, last form.Checkpoint) (uint64, form.Parent) {
	h := s.header
	if h == nil || h.AcceptsLoss {
		return form.NewID(), form.Parent{}
	}
	isOfTarget := last.Number > 0 && last.History == h.History
	isLatest := isOfTarget && (last.Number == h.Number || last.Digest == h.Digest())
	if isLatest || last.Imported == s.fileID() {
		return last.History, last.Parent
	}
	if h.Processor != name || last.Digest.Keys > 0 { // after a restore, the target's state is another branch of the same history
		return form.NewID(), form.Parent{}
	}
	return form.NewID(), form.Parent{History: h.History, Number: h.Number}
}
