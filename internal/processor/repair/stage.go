package repair

import (
	"errors"
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/export"
	"github.com/runnelmq/runnel/internal/processor/follower"
	"github.com/runnelmq/runnel/internal/processor/form"
)

// stage is the state that an import writes for one shard, as the records of the state topic.
type stage struct {
	target  *follower.Source
	options *Options
	records *buffer
	digest  form.Digest
	highest string // of the keys of shapes and entries so far

	header      *export.Header // of its parent; nil for a plain file
	clock       form.Clock
	oldNow      int64 // of the file's clock
	usesWall    bool
	ruledOut    []string // by the keys that the import has placed
	keepsPlaces bool     // it has entries that the import has not placed

	last  form.Checkpoint // of the target, before the import
	begun uint64          // the ID of the checkpoint that has begun the import
}

func newStage(target *follower.Source, c cache.Cache, o *Options) *stage {
	s := &stage{target: target, options: o, records: newBuffer(c), clock: form.Empty().Clock, last: form.Empty()}
	if !o.Clock.IsZero() {
		now := form.Millis(o.Clock)
		s.clock = form.Clock{Now: now, Closed: now, Newest: now, LastRecord: target.Wall(), NowAtLastRecord: now}
	}
	return s
}

// inherit takes a header, a clock or a shape.
func (s *stage) inherit(line export.Line) error {
	switch {
	case line.Header != nil:
		s.header = line.Header
		return nil
	case line.Clock != nil:
		return s.takeClock(line)
	}
	shape := line.Shape
	if s.options.replacesClock() {
		shape.Closed = form.None
	}
	return s.addOnce(line, form.ShapeKey(shape.Name), shape.Encode())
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

func (s *stage) addEntry(line export.Line) error {
	e := line.Entry
	s.usesWall = s.usesWall || e.IsByWall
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
	return s.add(form.DueKey(form.ListOf(key, entry.IsByWall), key, entry.Listed), form.DueKeyValue)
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

// firstCheckpoint returns the checkpoint that begins the import. No state has its digest, and no checkpoint its Previous. So a release
// that does not know IsImporting refuses the topic too.
func (s *stage) firstCheckpoint() form.Checkpoint {
	last := s.last
	s.begun = form.NewID()
	return form.Checkpoint{
		Format: form.FirstFormat, Number: last.Number, ID: s.begun, Previous: form.NewID(), Digest: form.Digest{Keys: -1},
		Clock: form.Empty().Clock, Erasures: last.Erasures, ErasedAt: last.ErasedAt, Outputs: last.Outputs, IsImporting: true,
		History: last.History, Parent: last.Parent, Unconfirmed: last.Unconfirmed,
	}
}

// finalCheckpoint returns the checkpoint that ends the import.
func (s *stage) finalCheckpoint() form.Checkpoint {
	name, last := s.target.Name, s.last
	c := form.Checkpoint{
		Format: form.FirstFormat, Number: last.Number + 1, ID: form.NewID(), Previous: s.begun, RuledOut: s.ruledOut,
		Digest: s.digest, Clock: s.clock, Erasures: last.Erasures, ErasedAt: last.ErasedAt, Outputs: last.Outputs, Imported: s.fileID(),
		Unconfirmed: last.Unconfirmed,
	}
	c.History, c.Parent = s.historyAfter(name, last)
	if s.usesWall || s.clock.Drain != "" {
		c.Format = form.TimeFormat
	}
	c.SetShards(s.target.Shard.Count)
	h := s.header
	if h == nil {
		return c
	}
	if s.keepsPlaces {
		c.RuledOut = slices.Compact(slices.Sorted(slices.Values(slices.Concat(c.RuledOut, h.RuledOut))))
	}
	c.Number = max(c.Number, h.Number+1)
	// The erasures of another processor must not cost the target its kept caches.
	if h.Processor == name {
		c.ErasedAt = max(c.ErasedAt, h.ErasedAt)
		c.Erasures = max(c.Erasures, h.Erasures)
	}
	if isFirstHeir := s.target.Shard.Index < max(h.Shards, 1); isFirstHeir && !s.options.Recompute {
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
