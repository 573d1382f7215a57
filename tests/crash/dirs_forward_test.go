package crash

import (
	"context"
	"testing"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// oldForward names the directory of a killed engine whose forwarder has sent two readings and committed the first. The topic "arrived"
// has the second as the cluster got it. The first archive has the number firstWithForward.
const (
	oldForward       = "forward"
	firstWithForward = 23
)

// forwardOldReadings adds readings, and returns what arrives at a new cluster.
func forwardOldReadings(t *testing.T, c stream.Client, values ...string) []stream.Record {
	streamtest.Produce(t, c, "readings", values...)
	hub := streamtest.Kafka(t)
	streamtest.CreateTopic(t, hub.Engine, "readings", 3)
	o := cluster.ForwardOptions{Topics: []string{"readings"}, Client: &cluster.Options{Dial: hub.Dial}}
	defer streamtest.Go(t, func(ctx context.Context) error {
		return cluster.Forward(ctx, internals.EngineOf(c), []string{hub.Addr}, o)
	})()
	streamtest.WaitCaughtUp(t, c, "runnel-forward", "readings")
	return streamtest.ReadAll(t, hub.Engine, "readings")
}

func makeOldForwardDir(t *testing.T, dir string) {
	makeFlowsDir(t, dir, func(t *testing.T, c stream.Client) {
		second := forwardOldReadings(t, c, "first", "second")[1]
		streamtest.ProduceRecords(t, c, "arrived", stream.Record{Headers: second.Headers})

		readings := stream.TopicPartition{Topic: "readings"}
		reader := kit.Must(c.NewConsumer(t.Context(), stream.ConsumerConfig{Group: "runnel-forward"}))(t)
		sources := kit.Must(reader.Committed(t.Context(), readings))(t)[readings].Metadata
		kit.Check(t, reader.Close(t.Context()))
		kit.Check(t, c.Admin().SetOffsets(t.Context(), "runnel-forward", stream.Offsets{readings: {Offset: 1, Metadata: sources}}))
	})
}

func openOldForward(t *testing.T, dir string) {
	openFlowsDir(t, dir, func(t *testing.T, c stream.Client) {
		got := forwardOldReadings(t, c, "third")
		streamtest.RequireValues(t, got, "second", "third")
		kit.Eq(t, "F15: the headers of the repeat", got[0].Headers, streamtest.ReadAll(t, c, "arrived")[0].Headers)
		before, _, _ := cluster.ForwardedFrom(got[0].Headers)
		after, _, _ := cluster.ForwardedFrom(got[1].Headers)
		kit.Eq(t, "the new record has a new source", after != before, true)
	})
}
