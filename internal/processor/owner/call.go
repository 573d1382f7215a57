package owner

import (
	"bytes"
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/instance"
	"github.com/runnelmq/runnel/internal/processor/tables"
	"github.com/runnelmq/runnel/internal/queue/records"
	"github.com/runnelmq/runnel/stream"
)

// Call is one call of a handler, or of the function of an Update: its changes to the state, and its output. It holds term.mu.
type Call struct {
	tables.Writing
	*effects
	term *term
}

// effects is the part of a Call that the next one reuses.
type effects struct {
	outputsBefore int      // in the open batch, into which the call's output goes at once
	topics        []string // see batch
	isKept        bool
	hasCopy       bool
	hasJobs       bool
	isErasing     bool  // it is one of the calls of an Erase
	erasedAt      int64 // see form.Checkpoint; 0 unless it is the last of them
}

func (t *term) beginCall(now, closed int64) *Call {
	t.effects = effects{outputsBefore: len(t.open.output), topics: t.effects.topics[:0]}
	return &Call{Writing: t.state.Begin(now, closed), effects: &t.effects, term: t}
}

// Instance returns that of the call's processor.
func (c *Call) Instance() *instance.Instance { return c.term.host.Instance }

func (c *Call) output() []stream.Record { return c.term.open.output[c.outputsBefore:] }

// hasEffect reports whether the call has changed or produced anything.
func (c *Call) hasEffect() bool { return c.HasChanged() || len(c.output()) > 0 || c.erasedAt != 0 }

// keep adds the call to the open batch. s is nil for an Update.
func (c *Call) keep(s subject) {
	t := c.term
	b := t.open
	b.calls++
	b.subject = s
	b.hasCopy = c.hasCopy
	b.hasUpdates = b.hasUpdates || s == nil
	if len(c.output()) > 0 {
		b.hasHandlerOutput = b.hasHandlerOutput || s != nil
		b.hasUpdateOutput = b.hasUpdateOutput || s == nil
	}
	b.erasedAt = max(b.erasedAt, c.erasedAt)
	for _, r := range c.output() {
		b.outputBytes += outputSize(&r)
	}
	for _, topic := range c.topics {
		if b.topics == nil {
			b.topics = map[string]bool{}
		}
		b.topics[topic] = true
	}
	c.isKept = true
	c.Keep()
	t.noteWork()
}

// end undoes the call unless it was kept.
func (c *Call) end() {
	if !c.isKept {
		if sabotage.On(sabotage.FailedCallKept) {
			c.Keep()
		} else {
			c.RollBack()
		}
		clear(c.output())
		b := c.term.open
		b.output = b.output[:c.outputsBefore]
	}
	c.Reading.End()
}

// Produce adds a copy of a record to the output. With createsTopic, the topic is created if it is missing.
func (c *Call) Produce(r stream.Record, createsTopic bool) {
	if !c.Reading.IsUsable() {
		return
	}
	if r.Topic == c.term.host.Config.StateTopic() {
		c.Reading.Fail(fmt.Errorf("%w: only the processor writes to %s", stream.ErrInvalidTopic, r.Topic))
		return
	}
	r.Acks = stream.AcksDefault
	r.Sequence = 0
	if isJob(&r) {
		r.Headers = records.WithoutToken(r.Headers)
		c.hasJobs = true
	}
	cloneContent(&r)
	c.addOutput(r, createsTopic)
	c.Charge(outputSize(&r))
}

func (c *Call) addOutput(r stream.Record, createsTopic bool) {
	b := c.term.open
	if b.output == nil {
		b.output = make([]stream.Record, 0, c.term.lastOutputs*5/4) // a quarter more than the last batch, so that it seldom grows
	}
	b.output = append(b.output, r)
	if createsTopic && !slices.Contains(c.topics, r.Topic) {
		c.topics = append(c.topics, r.Topic)
	}
}

func outputSize(r *stream.Record) int {
	size := cache.PairSize("", r.Key) + len(r.Value)
	for _, h := range r.Headers {
		size += len(h.Key) + len(h.Value)
	}
	return size
}

// feedsBack reports whether the call has produced to one of the processor's own inputs.
func (c *Call) feedsBack() bool {
	return slices.ContainsFunc(c.output(), func(r stream.Record) bool { return c.term.program.inputs[r.Topic] != nil })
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
