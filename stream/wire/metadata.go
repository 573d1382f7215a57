package wire

import (
	"errors"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
)

func (c *conn) metadata(req *kmsg.MetadataRequest, resp *kmsg.MetadataResponse) {
	resp.Brokers = []kmsg.MetadataResponseBroker{{NodeID: nodeID, Host: c.host, Port: c.port}}
	resp.ClusterID, resp.ControllerID = new(c.b.ClusterID()), nodeID
	resp.AuthorizedOperations = operationsIf(req.IncludeClusterAuthorizedOperations, allOnCluster)
	if req.Topics == nil || (req.Version == 0 && len(req.Topics) == 0) {
		topics, err := c.b.Catalog.Topics()
		resp.ErrorCode = errorCode(err)
		for _, t := range topics {
			resp.Topics = append(resp.Topics, topicMetadata(req, t))
		}
		return
	}
	seen := seenSet[topicRef]{}
	for _, asked := range req.Topics {
		ref := topicRef{id: asked.TopicID, byID: asked.Topic == nil || asked.TopicID != [16]byte{}}
		if !ref.byID {
			ref.name = *asked.Topic
		}
		if !seen.first(ref) || c.ctx.Err() != nil {
			continue
		}
		t, err := ref.resolve(c.b.Catalog)
		if errors.Is(err, kafka.ErrUnknownTopic) {
			if invalid := kafka.CheckTopicName(ref.name); invalid != nil {
				err = invalid
			} else if req.AllowAutoTopicCreation || req.Version < 4 {
				t, err = c.autoCreate(ref.name)
			}
		}
		if err == nil {
			resp.Topics = append(resp.Topics, topicMetadata(req, t))
			continue
		}
		failed := kmsg.NewMetadataResponseTopic()
		failed.Topic = asked.Topic
		failed.TopicID = asked.TopicID
		failed.ErrorCode = errorCode(err)
		resp.Topics = append(resp.Topics, failed)
	}
}

// autoCreate creates a missing topic if the engine does that.
func (c *conn) autoCreate(name string) (*broker.Topic, error) {
	if c.b.Catalog.AutoCreate() != nil {
		if err := c.takeTurn(topicTurns); err != nil {
			return nil, err
		}
		defer c.endTurn(topicTurns)
	}
	return c.b.Catalog.TopicOrCreate(name)
}

func topicMetadata(req *kmsg.MetadataRequest, t *broker.Topic) kmsg.MetadataResponseTopic {
	m := kmsg.NewMetadataResponseTopic()
	m.Topic, m.TopicID = new(t.Name()), t.ID()
	m.AuthorizedOperations = operationsIf(req.IncludeTopicAuthorizedOperations, allOnTopic)
	replicas := []int32{nodeID}
	m.Partitions = make([]kmsg.MetadataResponseTopicPartition, t.PartitionCount())
	for i := range m.Partitions {
		m.Partitions[i] = kmsg.MetadataResponseTopicPartition{
			Partition: int32(i), Leader: nodeID, LeaderEpoch: t.LeaderEpoch(int32(i)), Replicas: replicas, ISR: replicas,
		}
	}
	return m
}
