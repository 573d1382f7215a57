package look

import (
	"fmt"
	"strings"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/tables"
	"github.com/runnelmq/runnel/stream"
)

// Collection is a table, or the windows or the timers of one name.
type Collection struct {
	Kind form.Kind
	Name string // as it is stored
}

func (c Collection) prefix() string { return form.Key(c.Kind, c.Name, "") }

// Label returns the name for people, such as "orders join left" for a part of a join.
func (c Collection) Label() string { return strings.Replace(c.Name, form.JoinMark, " join ", 1) }

// Declared returns the Name that the program has given it, or its join.
func (c Collection) Declared() string {
	name, _, _ := strings.Cut(c.Name, form.JoinMark)
	return name
}

// HasJoinKeys reports whether its keys are results of form.JoinKey.
func (c Collection) HasJoinKeys() bool { return c.Declared() != c.Name && !form.IsJoinClosed(c.Name) }

// Entry is a table's key, an open window or a timer. Its times are in ms.
type Entry struct {
	Collection
	Shard *int // nil if the processor has none
	Key   string
	Start int64 // of a window
	// Due is when the key expires, the window ends or the timer fires, or form.Never.
	Due      int64
	IsByWall bool // the key expires by the wall clock
	IsOff    bool // the timer was set during a drain, and never fires
	Value    []byte
}

// NumberOf returns Entry.Shard.
func NumberOf(shard form.Shard) *int {
	if !shard.IsOfMany() {
		return nil
	}
	return new(shard.Index)
}

// ParseEntry reads a record whose kind has entries. A nil value gives an Entry without one. Errors: stream.ErrCorrupt.
func ParseEntry(key string, value []byte) (Entry, error) {
	name, rest, ok := form.SplitKey(key)
	e := Entry{Collection: Collection{form.KindOf(key), name}, Key: rest, Due: form.Never}
	if e.Kind == form.KindWindow {
		e.Key, e.Start, ok = form.SplitWindowKey(rest)
	}
	if ok && value == nil {
		return e, nil
	}
	stored, err := form.ParseEntry(value)
	if !ok || err != nil {
		return e, fmt.Errorf("%w: the state's record with the %s is no entry", stream.ErrCorrupt, kafka.PrivateKey(key))
	}
	e.Due = stored.Due
	e.IsByWall = stored.IsByWall
	e.IsOff = stored.Due != form.Never && stored.Listed == form.Never
	e.Value = stored.Value
	return e, nil
}

// Range is some of the application's keys, as state.Range.
type Range struct {
	From, To   string // an empty To is no bound
	IsBackward bool
}

// Under returns the range of a key, and of the keys that have further parts.
func Under(key string) Range { return Range(tables.Under(key)) }

func (r Range) contains(key string) bool { return key >= r.From && (r.To == "" || key < r.To) }

// Position says how far the processor has read a partition.
type Position struct {
	stream.TopicPartition
	form.Position
}

// ParsePosition reads a record of form.KindPosition. Errors: stream.ErrCorrupt.
func ParsePosition(key string, value []byte) (Position, error) {
	tp, ok := form.SplitPositionKey(key)
	if !ok {
		return Position{}, fmt.Errorf("%w: the state's record with the %s is no position", stream.ErrCorrupt, kafka.PrivateKey(key))
	}
	position, err := form.ParsePosition(value)
	return Position{tp, position}, err
}
