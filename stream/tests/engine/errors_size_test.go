package engine_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// ErrRecordTooLarge names each limit that has to be raised, and no other.
func TestRecordTooLargeNamesTheLimit(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, eng *stream.Engine) {
		rig.Create(t, eng, "a", 1)
		for _, c := range []struct {
			producer    int
			topic, want string
		}{
			{500, "5000", "own; ProducerConfig.MaxMessageBytes is 500"},
			{5000, "600", "own; max.message.bytes of topic a is 600"},
			{500, "600", "own; ProducerConfig.MaxMessageBytes is 500; max.message.bytes of topic a is 600"},
		} {
			kit.Check(t, eng.Admin().AlterTopic(t.Context(), "a", map[string]string{"max.message.bytes": c.topic}))
			p := rig.NewProducer(t, eng, stream.ProducerConfig{MaxMessageBytes: c.producer})
			_, err := p.ProduceSync(t.Context(), &stream.Record{Topic: "a", Value: make([]byte, 1000)})
			if !errors.Is(err, stream.ErrRecordTooLarge) || !strings.HasSuffix(err.Error(), c.want) {
				t.Errorf("got %v, want %s", err, c.want)
			}
		}
	})
}
