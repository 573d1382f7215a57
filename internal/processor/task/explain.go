package task

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/owner"
	"github.com/runnelmq/runnel/stream"
)

// Explain returns why a partition's records are not being handled, or "". Each clause begins with a semicolon.
func (t *Task) Explain(tp stream.TopicPartition) string {
	s := t.Host.Monitor.Read()
	var text strings.Builder
	add := func(format string, args ...any) { fmt.Fprintf(&text, "; "+format, args...) }
	name := "the processor"
	if t.Host.Shard.IsOfMany() {
		name = fmt.Sprint("shard ", t.Host.Shard.Index)
	}
	subject := name
	if !s.IsOwner {
		subject += "'s instance in this program"
	}
	switch failure := cmp.Or(s.GroupFailure, s.Failure, s.LookupsFailure, s.Refused); {
	case s.Ended != nil:
		add("%s has stopped: %s", subject, printable(s.Ended))
	case failure != nil:
		add("%s cannot work for now: %s", subject, printable(failure))
	case s.IsLoading() && s.IsOwner:
		add("%s is loading its state or its lookups", name)
	}
	if err := owner.CheckClock(t.Host, s.Checkpoint.Clock, t.Host.Wall()); err != nil {
		add("%v", err)
	}
	if st := s.Stuck; st.Name != "" {
		add("%s has been stuck on %s for %v: %s", name, st.Name, time.Since(st.Since).Round(time.Millisecond), printable(st.Cause))
	}

	const cause = "is offline or behind an open transaction"
	switch {
	case len(s.HeldLookups) > 0:
		add("the processor waits for its lookup %s, which %s", s.HeldLookups[0], cause)
	case slices.Contains(s.HeldInputs, tp):
		add("this partition holds the processor's clock, since it %s", cause)
	case len(s.HeldInputs) > 0:
		add("the processor's clock is held by %s, which %s", s.HeldInputs[0], cause)
	case len(s.Awaited) > 0:
		add("something is due, and waits for a later record in %s or for the end of its MaxDelay", s.Awaited[0])
	}
	return text.String()
}

// printable keeps an error, which may quote a record, to one line that a terminal can show.
func printable(err error) string { return kafka.Printable(err.Error()) }
