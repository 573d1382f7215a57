package processor

import (
	"bytes"
	"fmt"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/stream"
)

// The limits of package state, in bytes. The largest key and value fit into a record of Kafka's default size, even in a window.
const (
	MaxKey    = 16 << 10
	MaxValue  = 1_000_000
	MaxWrites = 16 << 20
)

// expiryStep rounds the expiry of keys up, so that a processor without input commits at most so often.
const expiryStep = 1000 // ms

// Call is one call of a handler, or of the function of an Update. It holds term.mu.
type Call struct {
	Reading Reading
	term    *term
	now     int64
	closed  int64 // windows that close by then are late
	isInput bool
	closing *dueEntry // the window that the call is for, or nil

	output      []stream.Record
	outputBytes int
	topics      []string // see batch
	lateFor     string   // the first window that the record was late for
	hasCopy     bool
	hasSetTimer bool
	isErasure   bool
	isKept      bool
}

func (t *term) beginCall(now, closed int64) *Call {
	t.work.begin()
	return &Call{Reading: Reading{run: t.run, state: t.work, lookups: t.looked, work: t.work}, term: t, now: now, closed: closed}
}

func (c *Call) outcome(err error) error { return c.Reading.outcome(err) }

// hasEffect reports whether the call has changed or produced anything.
func (c *Call) hasEffect() bool { return c.term.work.hasChanged() || len(c.output) > 0 || c.isErasure }

// keep adds the call to the open batch. s is nil for an Update.
func (c *Call) keep(s subject) {
	t := c.term
	b := t.open
	b.calls++
	b.subject = s
	b.hasCopy = c.hasCopy
	b.hasUpdates = b.hasUpdates || s == nil
	b.isErasure = b.isErasure || c.isErasure
	b.output = append(b.output, c.output...)
	b.outputBytes += c.outputBytes
	for _, topic := range c.topics {
		if b.topics == nil {
			b.topics = map[string]bool{}
		}
		b.topics[topic] = true
	}
	isInput := func(r stream.Record) bool { return t.handlers.inputs[r.Topic] != nil }
	if s != nil && t.loop.feedback == nil && slices.ContainsFunc(c.output, isInput) {
		t.loop.feedback = b
	}
	c.isKept = true
	t.noteWork()
}

// end undoes the call unless it was kept.
func (c *Call) end() {
	if !c.isKept && !sabotage.On(sabotage.FailedCallKept) {
		c.term.work.rollBack()
	}
	c.Reading.isEnded = true
}

// Now is state.Tx.Now.
func (c *Call) Now() time.Time { return timeOf(c.now) }

// Scratch returns an empty buffer for a codec. It is the same buffer each time.
func (c *Call) Scratch() []byte {
	if c.Reading.isEnded {
		return nil
	}
	return c.term.scratch
}

// FailEncoding notes the error of a codec. noun and name say what the value was for.
func (c *Call) FailEncoding(noun, name string, err error) {
	c.Reading.Fail(fmt.Errorf("%w: a value of %s %s does not encode: %w", stream.ErrInvalidRecord, noun, kafka.Printable(name),
		codecFailure(err)))
}

// canWrite reports whether a key is valid. A handler's key comes from its subject, so one that is too long is bad input.
func (c *Call) canWrite(kind form.Kind, name, key string) bool {
	if !c.Reading.canUse(kind, name) {
		return false
	}
	if len(key) > MaxKey {
		c.Reading.Fail(stream.Reject(fmt.Errorf("%w: a key of %s has %d bytes, and state.MaxKey is %d; it begins with %.40q",
			stream.ErrRecordTooLarge, describe(kind, name), len(key), MaxKey, key)))
	}
	return c.Reading.err == nil
}

// Put sets a table's key, which expires after keep unless that is 0.
func (c *Call) Put(name, key string, keep time.Duration, value []byte) {
	if keep < 0 {
		c.Reading.Fail(Invalid("Keep of %s is %v", describe(form.KindTable, name), keep))
	}
	if !c.canWrite(form.KindTable, name, key) {
		return
	}
	entry := form.Entry{Due: form.Never, Value: value}
	if keep > 0 {
		entry.Due = floorTo(c.now+keep.Milliseconds()+expiryStep-1, expiryStep)
	}
	c.put(form.Key(form.KindTable, name, key), entry)
}

// Set sets a timer.
func (c *Call) Set(name, key string, at time.Time, value []byte) {
	if c.canWrite(form.KindTimer, name, key) {
		c.put(form.Key(form.KindTimer, name, key), form.Entry{Due: millisUpOf(at), Value: value})
		c.hasSetTimer = true
	}
}

// Delete deletes a table's key or a timer.
func (c *Call) Delete(kind form.Kind, name, key string) {
	if c.Reading.canUse(kind, name) && len(key) <= MaxKey {
		c.delete(form.Key(kind, name, key))
	}
}

// put stores an entry, and updates its listing.
func (c *Call) put(key string, entry form.Entry) {
	if len(entry.Value) > MaxValue {
		name, _, _ := form.SplitKey(key)
		userKey, _ := form.UserKey(key)
		c.Reading.Fail(fmt.Errorf("%w: the value of %s, key %.200q, has %d bytes, and state.MaxValue is %d",
			stream.ErrRecordTooLarge, describe(form.KindOf(key), name), userKey, len(entry.Value), MaxValue))
		return
	}
	s, old := c.find(key)
	if s == nil {
		return
	}
	entry.Listed = entry.Due
	if entry.Due != form.Never {
		entry.Listed = min(old.Listed, entry.Due)
	}
	c.term.work.change(s, entry.Encode())
	c.term.dueList.relist(key, old.Listed, entry.Listed)
	c.checkSize()
}

func (c *Call) delete(key string) {
	s, old := c.find(key)
	if s == nil {
		return
	}
	c.term.work.change(s, nil)
	c.term.dueList.relist(key, old.Listed, form.Never)
	c.checkSize()
}

// find returns the slot of an entry, or nil if the call has failed.
func (c *Call) find(key string) (*slot, form.Entry) {
	s, err := c.term.work.find(key)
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

func (c *Call) size() int { return c.term.work.growth() + c.outputBytes }

func (c *Call) checkSize() {
	if c.size() > MaxWrites {
		c.Reading.Fail(fmt.Errorf("%w: the writes and the output of one call exceed state.MaxWrites, which is %d bytes",
			stream.ErrRecordTooLarge, MaxWrites))
	}
}

// Produce adds a copy of a record to the output. With createsTopic, the topic is created if it is missing.
func (c *Call) Produce(r stream.Record, createsTopic bool) {
	if !c.Reading.isUsable() {
		return
	}
	if r.Topic == c.term.config.StateTopic() {
		c.Reading.Fail(fmt.Errorf("%w: only the processor writes to %s", stream.ErrInvalidTopic, r.Topic))
		return
	}
	r.Acks = stream.AcksDefault
	r.Sequence = 0
	cloneContent(&r)
	c.addOutput(r, createsTopic)
	c.checkSize()
}

func (c *Call) addOutput(r stream.Record, createsTopic bool) {
	c.output = append(c.output, r)
	c.outputBytes += sizeOf("", r.Key) + len(r.Value)
	for _, h := range r.Headers {
		c.outputBytes += len(h.Key) + len(h.Value)
	}
	if createsTopic && !slices.Contains(c.topics, r.Topic) {
		c.topics = append(c.topics, r.Topic)
	}
}

// cloneContent gives a record bytes of its own.
func cloneContent(r *stream.Record) {
	r.Key = bytes.Clone(r.Key)
	r.Value = bytes.Clone(r.Value)
	r.Headers = slices.Clone(r.Headers)
	for i := range r.Headers {
		r.Headers[i].Value = bytes.Clone(r.Headers[i].Value)
	}
}
