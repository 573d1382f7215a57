package move

import (
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// A chunk that has ended early is not taken for one of another history.
func TestShortenedChunkKeepsItsLastRecord(t *testing.T) {
	ctx := t.Context()
	eng := kit.Must(stream.OpenMemory(nil))(t)
	defer eng.Close()
	kit.Check(t, eng.Admin().CreateTopic(ctx, "t", stream.TopicConfig{}))
	producer := kit.Must(eng.NewProducer(ctx, stream.ProducerConfig{}))(t)
	records := []stream.Record{
		{Topic: "t", Value: []byte("deleted")}, {Topic: "t", Value: []byte("a")}, {Topic: "t", Value: []byte("b")},
	}
	kit.Must(producer.ProduceAll(ctx, records, nil))(t)
	kit.Check(t, eng.Admin().DeleteRecords(ctx, map[stream.TopicPartition]int64{{Topic: "t"}: 1}))

	id := kit.Must(eng.Admin().Topics(ctx, "t"))(t)[0].ID
	read := func(to int64) *Chunk {
		return kit.Must(Local{eng}.Read(ctx, ReadRequest{TopicID: id, From: 1, To: to}))(t)
	}
	shortened, want := read(3), read(2).Span
	kit.Check(t, shortened.addOrigins(0, 1))
	want.Sum = checksum(shortened.Batch)
	kit.Eq(t, "span", shortened.Span, want)
}
