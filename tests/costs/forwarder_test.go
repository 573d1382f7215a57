package costs

import (
	"context"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
)

func init() { features["a forwarder that has sent 20 MB"] = forwarder }

func forwarder(s *scene) func(int) {
	server := streamtest.Kafka(s)
	kit.Check(s, server.Engine.Admin().CreateTopic(s.Context(), "t", stream.TopicConfig{}))
	eng := s.open(stream.Options{})
	kit.Check(s, eng.Admin().CreateTopic(s.Context(), "t", stream.TopicConfig{DeleteFinished: true}))
	s.fill(eng, "t", 20_000)
	options := cluster.ForwardOptions{Topics: []string{"t"}, Client: s.linkTo(server)}
	streamtest.Go(s, func(ctx context.Context) error { return cluster.Forward(ctx, eng, []string{server.Addr}, options) })
	return func(i int) {
		kit.Eq(s, "records that have arrived", server.Engine.Metrics().AppendedRecords, int64(20_000+i))
		s.fill(eng, "t", 1)
	}
}
