package tables

import (
	"errors"

	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/form"
)

// State is the state that an owner works on.
type State struct {
	// IsDraining says that no key expires by the processor's clock, and that timers which are set from now on never fire, except those
	// of joins.
	IsDraining bool

	source
	running running
	due     *dueList
	scratch []byte // for the codec of the running call

	isGrowing   map[string]bool // by collection; see warnOfGrowth
	hasUsedWall bool
	nextClosing int64 // the last result of NextClosing
}

// New returns the state in a cache that has this digest and these fields. Errors: stream.ErrInvalidConfig if the open windows or the
// timers do not fit the schema; stream.ErrCorrupt; those of the cache.
func New(schema *Schema, c cache.Cache, digest form.Digest, fields form.Fields) (_ *State, err error) {
	work := newWorkspace(c, digest)
	s := &State{
		schema: schema, state: work, fields: fields, work: work, windows: map[string]*windowKind{},
		isWritten: map[collection]bool{}, isUnguarded: map[collection]bool{},
		scratch: make([]byte, 0, 1024), isGrowing: map[string]bool{}, nextClosing: form.None,
	}
	defer s.Rest()
	if s.due, err = newDueList(s.work, schema.Handled); err != nil {
		return nil, err
	}
	return s, errors.Join(s.checkShapes(), s.checkFields())
}

// SetLookups must be called before the first call, if the Schema has lookups.
func (s *State) SetLookups(lookups cache.Reader) { s.lookups = lookups }

// Rest ends a use of the state. It must be called before the cache can get the next batch.
func (s *State) Rest() { s.work.rest() }

// Set stores a record that is no entry, such as a position. It retains value.
func (s *State) Set(key string, value []byte) error { return s.work.set(key, value) }

// ChangedBytes returns the size of the open batch's changes.
func (s *State) ChangedBytes() int { return s.work.changedBytes }

// Seal returns the changes of the open batch, and opens the next. The cache must already have the changes of the previous one.
func (s *State) Seal() Changes {
	for _, l := range s.due.byName {
		l.seal(s.work)
	}
	s.work.followBudget()
	return s.work.seal()
}

// UsesTime reports whether the program handles windows or timers, or has added to a window.
func (s *State) UsesTime() bool { return len(s.schema.Handled) > 0 || len(s.windows) > 0 }

// HasUsedWall reports whether a call has put a key that expires by the wall clock.
func (s *State) HasUsedWall() bool { return s.hasUsedWall }
