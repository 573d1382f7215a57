package wire

import (
	"errors"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
)

// topicRef is a topic as a request names it.
type topicRef struct {
	name string
	id   [16]byte
	byID bool
}

// resolve finds a topic. It allocates no memory for its errors, since one request may name many unknown topics.
func (t *topicRef) resolve(catalog *broker.Catalog) (*broker.Topic, error) {
	if t.byID {
		if topic := catalog.TopicByID(t.id); topic != nil {
			return topic, nil
		}
		return nil, kerr.UnknownTopicID
	}
	if len(t.name) <= kafka.MaxTopicName {
		if topic, err := catalog.Topic(t.name); err == nil {
			return topic, nil
		}
	}
	return nil, kafka.ErrUnknownTopic
}

// topicName returns the name of a topic, or "" for an unknown id.
func (c *conn) topicName(t topicRef) string {
	if topic, err := t.resolve(c.b.Catalog); err == nil {
		return topic.Name()
	}
	return t.name
}

func (t *topicRef) partition(catalog *broker.Catalog, n int32) (*broker.Partition, error) {
	topic, err := t.resolve(catalog)
	if err != nil {
		return nil, err
	}
	if p := topic.Partition(n); p != nil {
		return p, nil
	}
	return nil, kafka.ErrUnknownTopic
}

// logAtEpoch returns p's log if epoch is the log's current leader epoch, or is -1 for none. The epoch rises when records may have
// been lost, so the error for another epoch makes the client check its position.
func logAtEpoch(p *broker.Partition, epoch int32) (*broker.LogHandle, error) {
	f, err := p.Log()
	switch {
	case err != nil:
		return nil, err
	case epoch > f.Epoch():
		return nil, kerr.UnknownLeaderEpoch
	case epoch >= 0 && epoch < f.Epoch():
		return nil, kerr.FencedLeaderEpoch
	}
	return f, nil
}

// partitionCode returns Kafka's code for a log's error. Clients that are older than KAFKA_STORAGE_ERROR get a code that they retry
// in its place.
func partitionCode(err error, knowsStorageError bool) int16 {
	code := errorCode(err)
	if (code == kerr.KafkaStorageError.Code && !knowsStorageError) || errors.Is(err, kafka.ErrClosed) {
		return kerr.NotLeaderForPartition.Code
	}
	return code
}
