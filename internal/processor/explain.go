package processor

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// Explain implements client.Processor.
func (p *Processor) Explain(tp stream.TopicPartition) string {
	s := p.host.monitor.read()
	var text strings.Builder
	add := func(format string, args ...any) { fmt.Fprintf(&text, "; "+format, args...) }
	name := "the processor"
	if p.host.shard.IsOfMany() {
		name = fmt.Sprint("shard ", p.host.shard.Index)
	}
	subject := name
	if !s.isOwner {
		subject += "'s instance in this program"
	}
	switch failure := cmp.Or(s.groupFailure, s.Failure, s.LookupsFailure, s.refused); {
	case s.ended != nil:
		add("%s has stopped: %s", subject, printable(s.ended))
	case failure != nil:
		add("%s cannot work for now: %s", subject, printable(failure))
	case s.isLoading() && s.isOwner:
		add("%s is loading its state or its lookups", name)
	}
	if err := p.host.errClockAhead(s.Checkpoint.Clock, p.host.wall()); err != nil {
		add("%v", err)
	}
	if st := s.stuck; st.name != "" {
		add("%s has been stuck on %s for %v: %s", name, st.name, time.Since(st.since).Round(time.Millisecond), printable(st.cause))
	}

	const cause = "is offline or behind an open transaction"
	switch {
	case len(s.HeldLookups) > 0:
		add("the processor waits for its lookup %s, which %s", s.HeldLookups[0], cause)
	case slices.Contains(s.heldInputs, tp):
		add("this partition holds the processor's clock, since it %s", cause)
	case len(s.heldInputs) > 0:
		add("the processor's clock is held by %s, which %s", s.heldInputs[0], cause)
	case len(s.awaited) > 0:
		add("something is due, and waits for a later record in %s or for the end of its MaxDelay", s.awaited[0])
	}
	return text.String()
}

// printable keeps an error, which may quote a record, to one line that a terminal can show.
func printable(err error) string { return kafka.Printable(err.Error()) }
