package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/runnelmq/runnel/internal/bound"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// deadLetterBytes leaves room for records that are too large to be forwarded.
const deadLetterBytes = 512 << 20

// deadLetter turns a record of a round into a dead letter with the headers of KIP-1191. The last header has the reason.
func (f *forwarder) deadLetter(l *lane, r stream.Record, reason error) stream.Record {
	header := func(name, value string) stream.Header {
		return stream.Header{Key: kafka.ErrorHeaders + name, Value: []byte(value)}
	}
	isOfEarlierDeath := func(h stream.Header) bool { return strings.HasPrefix(h.Key, kafka.ErrorHeaders) }
	own := r.Headers[:len(r.Headers)-1] // without HeaderForwarded
	r.Headers = append(slices.DeleteFunc(own, isOfEarlierDeath),
		header("topic", l.tp.Topic),
		header("partition", strconv.Itoa(int(l.tp.Partition))),
		header("offset", strconv.FormatInt(r.Offset, 10)),
		header("group", f.options.Name),
		header("message", reason.Error()))
	r.Topic = f.options.deadTopic()
	r.Partition = 0
	return r
}

// bury stores dead letters. A lane waits at a record whose letter cannot be stored.
func (f *forwarder) bury(ctx context.Context, dead *forwardRound) {
	results, err := f.storeDeadLetters(ctx, dead.records)
	for i, r := range dead.records {
		l := dead.lanes[i]
		if results == nil || results[i].Err != nil {
			l.fail(fmt.Errorf("cannot write a dead letter to topic %s: %w", r.Topic, err))
			continue
		}
		l.finished[r.Offset] = true
		reason := r.Headers[len(r.Headers)-1].Value
		f.status.logger.Error("the cluster will not take a record, so it is a dead letter",
			"partition", l.tp, "offset", r.Offset, "bytes", len(r.Key)+len(r.Value), "to", r.Topic, "reason", string(reason))
	}
}

func (f *forwarder) storeDeadLetters(ctx context.Context, letters []stream.Record) ([]stream.Result, error) {
	config := stream.TopicConfig{Partitions: 1, Config: map[string]string{"max.message.bytes": strconv.Itoa(deadLetterBytes)}}
	err := f.engine.Admin().CreateTopic(ctx, f.options.deadTopic(), config)
	if err != nil && !errors.Is(err, kafka.ErrTopicExists) {
		return nil, err
	}

	// If the backlog has filled the disk, it can leave only once the letter is stored.
	topic, err := f.broker.Catalog.Topic(f.options.deadTopic())
	if err != nil {
		return nil, err
	}
	topic.AllowReserve()
	p, err := f.engine.NewProducer(bound.Exempt(ctx), stream.ProducerConfig{
		Partitioner: stream.ManualPartitioner(), Acks: stream.AcksSynced, MaxMessageBytes: deadLetterBytes,
	})
	if err != nil {
		return nil, err
	}
	defer p.Close(client.WithoutGrace(ctx))
	return p.ProduceAll(ctx, letters, nil)
}

// countDeadLetters keeps the last count if their topic cannot be read.
func (f *forwarder) countDeadLetters(ctx context.Context) {
	tp := partition(f.options.deadTopic(), 0)
	starts, startErr := f.engine.Admin().StartOffsets(ctx, tp)
	ends, endErr := f.engine.Admin().EndOffsets(ctx, tp)
	switch err := cmp.Or(startErr, endErr); {
	case err == nil:
		f.status.setDead(ends[tp].Offset - starts[tp].Offset)
	case errors.Is(err, kafka.ErrUnknownTopic):
		f.status.setDead(0)
	}
}
