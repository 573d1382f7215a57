package tables

import (
	"fmt"
	"strings"

	"github.com/runnelmq/runnel/internal/base/exactjson"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/form"
)

// This file refuses a type in which a field looks renamed. JSON would read that field as zero, and the next write would store the zero.

// collection identifies a table, or the windows or the timers of one name.
type collection struct {
	kind form.Kind
	name string
}

func (c collection) String() string {
	if join, side, isOfJoin := strings.Cut(c.name, form.JoinMark); isOfJoin {
		return fmt.Sprintf("the %s side of join %s", side, kafka.Printable(join))
	}
	return describe(c.kind, c.name)
}

// Fits reports whether a type with these field names may read or write a collection. If not, it fails the view or the call.
//
// In a call, the names of a type that fits become those of the collection. A type that only reads may leave out fields that the program
// still writes, so it counts only until the first write.
func (r *Reading) Fits(kind form.Kind, name string, names exactjson.Names, isWrite bool) bool {
	if r.isEnded { // the read or the write reports that
		return true
	}
	c := collection{kind, name}
	stored := r.fields.Of(kind, name)
	if isWrite && names != "" && !r.isUnguarded[c] {
		r.isWritten[c] = true
	}
	if names == stored {
		return true
	}
	if rename := names.CheckRename(stored); rename != nil && r.hasEntries(c) {
		r.Fail(fmt.Errorf("%w: the type of %s %w, which would read as zero; keep the old name in the field's json tag; to rename the "+
			"stored field instead, %s; if the fields are unrelated, keep the old one until a handler has used the type with both",
			fault.ErrRenamedField, c, rename, r.schema.Advice.Edit()))
	}
	if r.err == nil && r.work != nil && !r.isUnguarded[c] && (isWrite || !r.isWritten[c]) {
		r.adopt(c, names)
	}
	return r.err == nil
}

func (r *Reading) hasEntries(c collection) bool {
	first, err := cache.First(r.state, cache.Prefixed(form.Key(c.kind, c.name, "")))
	r.Fail(err)
	return first != ""
}

func (r *Reading) adopt(c collection, names exactjson.Names) {
	var fits bool
	if r.fields, fits = r.fields.With(c.kind, c.name, names); fits {
		return
	}
	if len(r.isUnguarded) == 0 {
		r.schema.Logger.Warn("processor has too many field names to store, so it does not notice a renamed field here, nor in further "+
			"tables", "of", c.String(), "limit_bytes", form.MaxFieldBytes)
	}
	r.isUnguarded[c] = true
}

// checkFields refuses a program whose handlers would get the value of a window, a timer or a join with a renamed field.
func (s *State) checkFields() error {
	r := Reading{source: &s.source}
	for _, h := range s.schema.Handled {
		r.Fits(h.Kind, h.Name, h.Fields, false)
	}
	return r.err
}

// Fields returns what the next checkpoint stores.
func (s *State) Fields() form.Fields { return s.fields }
