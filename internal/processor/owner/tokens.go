package owner

import (
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/queue/identity"
	"github.com/runnelmq/runnel/internal/queue/records"
	"github.com/runnelmq/runnel/stream"
)

// The jobs of a handler get tokens that derive from its subject. So a subject that is handled again after a restore gives the same
// tokens. Where that could make two jobs share one, they get none, and their places in the log identify them.

func isJob(r *stream.Record) bool {
	return slices.ContainsFunc(r.Headers, func(h stream.Header) bool { return h.Key == kafka.HeaderKind })
}

// deriveTokens gives tokens to the jobs of a handler's call that has succeeded.
func (l *loop) deriveTokens(c *Call, s subject) {
	origin := s.origin(l)
	if origin == "" {
		return
	}
	deriver := identity.Deriver{Origin: "processor " + l.host.Config.Name + " " + origin}
	output := c.output()
	for i := range output {
		if r := &output[i]; isJob(r) {
			r.Headers = records.WithToken(r.Headers, deriver.Token(r.Topic, r.Key, r.Value, r.Headers))
		}
	}
}

func (r *record) origin(*loop) string {
	id := identity.Of(r.partition.tp, r.Offset, r.merged.Timestamp, r.Key, r.Value, r.Headers)
	if id.Row != "" { // the record may come again at another place, and no other installation has its token
		return fmt.Sprintf("%s %d", id.Name(), id.Checksum)
	}
	return r.partition.position.TopicID + " " + id.Token("")
}

func (d *dueEntry) origin(l *loop) string {
	passed := l.term.clock.Closed
	if l.merge.WallStandsIn() { // the clock has not begun, and only an Update can have set the first timers
		passed = max(passed, l.term.clock.LastTimer)
	}
	name := fmt.Sprintf("%d %+q %+q %d %d", d.Handled.Kind, d.Handled.Name, d.Due.Key, form.Millis(d.Due.Start), form.Millis(d.Due.End))

	// A timer that was set for a time that had passed may have fired for that time before.
	if d.at <= passed || !l.fired.add(d.at, name) || l.term.topicID == form.TopicID([16]byte{}) {
		return ""
	}
	return fmt.Sprintf("%s %d %s", l.term.topicID, l.host.Shard.Index, name)
}

// firedSet has the latest windows and timers that have produced jobs. They were all due at the same time.
type firedSet struct {
	at    int64
	names map[string]bool
}

// add reports whether a window or a timer is certain not to have been added before.
func (f *firedSet) add(at int64, name string) bool {
	if f.names == nil || at > f.at {
		*f = firedSet{at, map[string]bool{}}
	}
	if at < f.at || f.names[name] {
		return false
	}
	f.names[name] = true
	return true
}
