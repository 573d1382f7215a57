package owner

import (
	"fmt"

	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/stream"
)

// lateReason begins the reason in the copy of a late record, which has had its other effects.
const lateReason = "it is late for "

// copyLate adds the copy of a late record to its call.
func (l *loop) copyLate(c *Call, s subject, omitsContent bool) {
	topic, cause := l.host.Config.LateTopic(), explainClock(&l.term.clock.Clock)
	c.addCopy(topic, s, lateReason+c.LateFor+": "+cause, omitsContent)
	l.term.open.late++
	l.host.Logger.Warn("a record is late", "record", s.String(), "for", c.LateFor, "topic", topic, "cause", cause)
}

// noteMover notes why a clock has just moved. head is the earliest record, or nil.
func noteMover(c *form.Clock, head *record) {
	c.HasIdled = head == nil || head.merged.At < c.Now
	if !c.HasIdled {
		c.SetBy = form.Place{Topic: head.Topic, Partition: head.Partition, Offset: head.Offset}
	}
}

// explainClock says where a clock is, and why.
func explainClock(c *form.Clock) string {
	text := "the clock is at " + form.FormatTime(c.Now)
	if c.Drain != "" {
		return text + ", moved by Drain"
	}
	if by := c.SetBy; by.Topic != "" {
		text += fmt.Sprintf(", set by %s offset %d", stream.TopicPartition{Topic: by.Topic, Partition: by.Partition}, by.Offset)
	}
	if c.HasIdled {
		text += ", and has advanced by itself while no newer record came (Config.Idle)"
	}
	return text
}
