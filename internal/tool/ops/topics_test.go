package ops

import (
	"context"
	"testing"

	"github.com/runnelmq/runnel/internal/owntopic"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// While the metadata store has failed, a description of all topics has every partition, and then fails with the cause.
func TestDescribeTopicsReportsTheMetadataStore(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, e *stream.Engine) {
		streamtest.CreateTopic(t, e, "t", 2)
		describe := func(topics ...string) error {
			partitions := 0
			err := DescribeTopics.Run(t.Context(), InProgram(e, new(noteList)), TopicsRequest{Topics: topics},
				func(Partition) error {
					partitions++
					return nil
				})
			kit.Eq(t, "partitions", partitions, 2)
			return err
		}

		lift := streamtest.FailMetadata(t, e)
		err := e.Admin().AlterTopic(t.Context(), "t", map[string]string{"retention.ms": "60000"})
		kit.Is(t, err, stream.ErrMetaFailed)
		kit.Is(t, describe(), stream.ErrMetaFailed)
		kit.Check(t, describe("t"))

		lift()
		kit.Check(t, describe())
	})
}

// inheritingClient stands for a Kafka cluster, whose topics have a retention that is not their own.
type inheritingClient struct{ stream.Client }

func (c inheritingClient) Admin() stream.Admin { return inheritingAdmin{Admin: c.Client.Admin()} }

type inheritingAdmin struct {
	stream.Admin
	owntopic.Cluster
}

func (inheritingAdmin) TopicSettings(context.Context, string) (inEffect, own map[string]string, _ error) {
	return map[string]string{"retention.ms": "604800000"}, nil, nil
}

// A topic's inherited settings are listed only on request.
func TestListInheritedSettings(t *testing.T) {
	streamtest.Run(t, func(t *testing.T, e *stream.Engine) {
		streamtest.CreateTopic(t, e, "t", 1)
		var retentions []string
		out := Out[Topic]{Send: func(topic Topic) error {
			retentions = append(retentions, topic.Config["retention.ms"])
			return nil
		}}
		for _, request := range []TopicsRequest{{}, {Inherited: true}} {
			kit.Check(t, listTopics(t.Context(), backendClient{client: inheritingClient{e}}, request, out))
		}
		kit.Eq(t, "retentions", retentions, []string{"", "604800000"})
	})
}
