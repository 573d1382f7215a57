package ops

import (
	"testing"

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
