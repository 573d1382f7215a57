package tables

import (
	"fmt"
	"strconv"
	"time"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/stream"
)

// expiryStep rounds the expiry of keys up, so that a processor without input commits at most so often.
const expiryStep = 1000 // ms

func roundExpiry(at int64) int64 { return floorTo(at+expiryStep-1, expiryStep) }

// Writing is what one call reads and changes the State through. A failure goes to its Reading.
type Writing struct {
	Reading Reading
	*running
	state *State
	now   int64
}

// running is the part of a Writing that the next call reuses. The application can keep the rest, so each call allocates that.
type running struct {
	// IsInput says that the call is for a record. It may then be late without failing.
	IsInput bool
	// IsUpdate says that the call is an Update. It sees the wall clock, so its keys expire by that.
	IsUpdate    bool
	HasSetTimer bool
	// LateFor names the first window that the record was late for, or is "".
	LateFor string

	closed       int64     // windows that close by then are late
	closing      *DueEntry // the window that the call is for, or nil
	charged      int       // bytes
	fieldsBefore form.Fields
}

// Begin begins a call at the time now. Windows that close by the time closed take no more values.
func (s *State) Begin(now, closed int64) Writing {
	s.work.begin()
	s.running = running{closed: closed, fieldsBefore: s.fields}
	return Writing{Reading: Reading{source: &s.source}, running: &s.running, state: s, now: now}
}

// HasChanged reports whether the call has changed anything.
func (c *Writing) HasChanged() bool { return c.state.work.hasChanged() }

// Keep makes the call's changes part of the open batch. Each call must end with Keep or RollBack.
func (c *Writing) Keep() { c.state.due.noteCall(c.state.work.undo) }

// RollBack undoes the call's changes.
func (c *Writing) RollBack() {
	c.state.work.rollBack()
	c.state.fields = c.fieldsBefore
}

// Now returns the processor's clock as the call sees it.
func (c *Writing) Now() time.Time { return form.Time(c.now) }

// Scratch returns an empty buffer for a codec. It is the same buffer each time.
func (c *Writing) Scratch() []byte {
	if c.Reading.isEnded {
		return nil
	}
	return c.state.scratch
}

// FailEncoding notes the error of a codec. noun and name say what the value was for.
func (c *Writing) FailEncoding(noun, name string, err error) {
	c.Reading.Fail(fmt.Errorf("%w: a value of %s %s does not encode: %w", stream.ErrInvalidRecord, noun, kafka.Printable(name),
		fault.OfCodec(err)))
}

// canWrite reports whether a key is valid. A handler's key comes from its subject, so one that is too long is bad input.
func (c *Writing) canWrite(kind form.Kind, name, key string) bool {
	if !c.Reading.canUse(kind, name) {
		return false
	}
	if len(key) > form.MaxKey {
		c.Reading.Fail(stream.Reject(fmt.Errorf("%w: a key of %s has %d bytes, and state.MaxKey is %d; it begins with %s",
			stream.ErrRecordTooLarge, describe(kind, name), len(key), form.MaxKey, kafka.Private(strconv.Quote(key[:40])))))
	}
	return c.Reading.err == nil
}

// Put sets a table's key, which expires after keep unless that is 0. With isByWall or IsUpdate, keep counts by the wall clock. With
// only IsUpdate, the key lingers.
func (c *Writing) Put(name, key string, keep time.Duration, isByWall bool, value []byte) {
	if keep < 0 {
		c.Reading.Fail(fault.Invalid("Keep of %s is %v", describe(form.KindTable, name), keep))
	}
	if !c.canWrite(form.KindTable, name, key) {
		return
	}
	entry := form.Entry{Due: form.Never, Value: value}
	switch {
	case keep > 0 && (isByWall || c.IsUpdate):
		entry.Due = c.Reading.wallClock() + max(keep.Milliseconds(), 1)
		entry.IsByWall = true
		if !isByWall {
			entry.Listed = entry.Due + 1
		}
		c.state.hasUsedWall = true
	case keep > 0:
		entry.Due = roundExpiry(c.now + keep.Milliseconds())
	}
	c.put(c.Reading.key(form.KindTable, name, key), entry)
}

// Set sets a timer.
func (c *Writing) Set(name, key string, at time.Time, value []byte) {
	if c.canWrite(form.KindTimer, name, key) {
		c.put(c.Reading.key(form.KindTimer, name, key), form.Entry{Due: form.MillisUp(at), Value: value})
		c.HasSetTimer = true
	}
}

// Delete deletes a table's key or a timer.
func (c *Writing) Delete(kind form.Kind, name, key string) {
	if c.Reading.canUse(kind, name) && len(key) <= form.MaxKey {
		c.delete(c.Reading.key(kind, name, key))
	}
}

// largeValue is the size from which the change of a value costs as much as hundreds of ordinary calls.
const largeValue = 32 << 10

const splitValue = "if it is a map or a list, give each element a key of its own; see Count distinct values in docs/guides/state.md"

// warnOfGrowth warns once for a collection.
func (s *State) warnOfGrowth(key string, bytes int) {
	if collection := form.CollectionOf(key); !s.isGrowing[collection] {
		s.isGrowing[collection] = true
		s.schema.Logger.Warn("a value keeps growing, which makes each change slower, and fails at state.MaxValue; "+splitValue,
			"of", describeKey(key), "bytes", bytes)
	}
}

// put stores an entry, and decides on the time of its due key.
func (c *Writing) put(key string, entry form.Entry) {
	if len(entry.Value) > form.MaxValue {
		c.Reading.Fail(fmt.Errorf("%w: the value of %s, has %d bytes, and state.MaxValue is %d; %s",
			stream.ErrRecordTooLarge, describeKey(key), len(entry.Value), form.MaxValue, splitValue))
		return
	}
	s, old := c.find(key)
	if s == nil {
		return
	}
	if s.value != nil && len(entry.Value) > max(len(old.Value), largeValue) {
		c.state.warnOfGrowth(key, len(entry.Value))
	}
	switch {
	case entry.Lingers():
	case c.state.IsDraining && form.KindOf(key) == form.KindTimer && !form.IsOfJoin(key): // a join ends as a window does
		entry.Listed = form.Never
	case c.state.IsDraining && sabotage.On(sabotage.DrainSkipsRollUps):
		entry.Listed = form.Never
	case entry.Due != form.Never && entry.IsByWall == old.IsByWall:
		entry.Listed = min(old.Listed, entry.Due)
	default:
		entry.Listed = entry.Due
	}
	c.state.work.change(s, entry.Encode())
	c.checkSize()
}

func (c *Writing) delete(key string) {
	s, _ := c.find(key)
	if s == nil {
		return
	}
	c.state.work.change(s, nil)
	c.checkSize()
}

// find returns the slot of an entry, or nil if the call has failed.
func (c *Writing) find(key string) (*slot, form.Entry) {
	s, err := c.state.work.find(key)
	if err != nil {
		c.Reading.Fail(err)
		return nil, form.Entry{}
	}
	old, _ := c.Reading.parse(key, s.value)
	if c.Reading.err != nil {
		return nil, form.Entry{}
	}
	return s, old
}

func (c *Writing) size() int { return c.state.work.growth() + c.charged }

func (c *Writing) checkSize() {
	if c.size() > form.MaxWrites {
		c.Reading.Fail(fmt.Errorf("%w: the writes and the output of one call exceed state.MaxWrites, which is %d bytes",
			stream.ErrRecordTooLarge, form.MaxWrites))
	}
}

// Charge counts the bytes of an output towards the limit of the call.
func (c *Writing) Charge(bytes int) {
	c.charged += bytes
	c.checkSize()
}
