package owner

import (
	"testing"

	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

func TestWhereAPartitionContinues(t *testing.T) {
	const present, former, refused = "01", "02", -1
	at := func(offset int64, topicID string) *form.Position {
		return &form.Position{Offset: offset, TopicID: topicID}
	}
	// with is an offset whose metadata is that of a processor's commit, and reset one that an operator has set.
	with := func(offset int64, p *form.Position) *stream.OffsetMetadata {
		return &stream.OffsetMetadata{Offset: offset, Metadata: p.Metadata()}
	}
	reset := func(offset int64) *stream.OffsetMetadata { return &stream.OffsetMetadata{Offset: offset} }
	for _, c := range []struct {
		name  string
		start start
		want  int64
	}{
		{"a new input", start{}, 10},
		{"an added partition", start{isAdded: true}, 0},
		{"a new input with an operator's offset", start{committed: reset(30)}, 30},
		{"an offset without its position", start{committed: with(50, at(50, present))}, refused},
		{"both agree", start{stored: at(50, present), committed: with(50, at(50, present))}, 50},
		{"expired offsets", start{stored: at(50, present)}, 50},
		{"a commit that shows later", start{stored: at(50, present), committed: with(40, at(40, present))}, 50},
		{"a state that has lost its end", start{stored: at(50, present), committed: with(60, at(60, present))}, refused},
		{"a reset forwards", start{stored: at(50, present), committed: reset(60)}, 60},
		{"a reset backwards", start{stored: at(50, present), committed: reset(40)}, refused},
		{"a reset after the input has lost its end", start{stored: at(150, present), committed: reset(100)}, 100},
		{"a topic that was created again", start{stored: at(50, former)}, refused},
		{"a move", start{stored: at(50, former), committed: with(20, at(50, former))}, 20},
		{"a move with an older state", start{stored: at(40, former), committed: with(20, at(50, former))}, refused},
	} {
		s := c.start
		s.host = newTestHost()
		s.topicID = present
		got, err := s.choose(t.Context())
		if c.want == refused {
			kit.ErrorOf(t, c.name, err, fault.ErrPosition)
			continue
		}
		kit.Eq(t, c.name+": the error", err, nil)
		kit.Eq(t, c.name, got, c.want)
	}
}
