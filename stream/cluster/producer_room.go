package cluster

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/bound"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// askerAt returns a function that asks a Runnel server for a turn in a partition; see bound.Set.AskForTurn. It uses the client's
// connection, since a place outlasts the producer that was refused.
func (c *clusterClient) askerAt(leader int32, tp stream.TopicPartition) func(context.Context, bound.PlaceID) error {
	return func(ctx context.Context, id bound.PlaceID) error {
		entry := kmsg.ProduceRequestTopicPartition{Partition: tp.Partition}
		entry.UnknownTags.Set(bound.Tag, bound.EncodePlace(id))
		req := &kmsg.ProduceRequest{
			Acks: -1, TimeoutMillis: millis(replicationTimeout),
			Topics: []kmsg.ProduceRequestTopic{{Topic: tp.Topic, Partitions: []kmsg.ProduceRequestTopicPartition{entry}}},
		}
		ctx, cancel := context.WithTimeout(ctx, c.conn.timeout)
		defer cancel()
		resp, err := c.conn.Broker(int(leader)).Request(ctx, req)
		if err != nil {
			return err
		}
		topics := resp.(*kmsg.ProduceResponse).Topics
		if len(topics) != 1 || len(topics[0].Partitions) != 1 {
			return errNoResponse
		}
		answer := &topics[0].Partitions[0]
		if full := refusalOf(answer); full != nil {
			return full
		}
		return codeError(answer.ErrorCode, tp, answer.ErrorMessage)
	}
}

// recheckWait implements bound.Caller.Recheck. It goes by what the client knows, so it may notice a deleted topic only after
// Options.MetadataMaxAge. A keeper's answer says whether its queue still has the topic.
func (p *producer) recheckWait(ctx context.Context, topic, _ string, waited time.Duration) error {
	if _, err := p.client.topicAfter(ctx, topic, nil); errors.Is(err, kafka.ErrUnknownTopic) {
		return err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	t := p.mu.txn
	switch {
	case t == nil:
		return nil
	case len(t.starts) > 0 && waited >= p.config.TransactionTimeout:
		return fmt.Errorf("%w: a record has waited for room longer than TransactionTimeout, %v", kafka.ErrTxnAborted, p.config.TransactionTimeout)
	}
	return t.failed
}
