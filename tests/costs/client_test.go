package costs

import (
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
)

func init() { features["a client that sends 70 kB and exits"] = shortLivedClient }

func shortLivedClient(s *scene) func(int) {
	server := streamtest.Kafka(s)
	kit.Check(s, server.Engine.Admin().CreateTopic(s.Context(), "t", stream.TopicConfig{}))
	s.fill(server.Engine, "t", 20_000)
	return func(int) {
		c := kit.Must(cluster.Connect(s.Context(), []string{server.Addr}, s.linkTo(server)))(s)
		s.fill(c, "t", 70)
		kit.Check(s, c.Close())
	}
}
