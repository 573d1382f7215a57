package wire

import (
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/group"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/witness"
)

// This file reports to the witness of a test's engine. Without one, each function returns at once.

// witnessRole reports the kind of a request that has arrived. A Produce has no role yet, since its acks decide.
func (c *conn) witnessRole(key int16) {
	switch kmsg.Key(key) {
	case kmsg.Produce, kmsg.ApiVersions, kmsg.SASLHandshake, kmsg.SASLAuthenticate:
	case kmsg.Metadata:
		role := witness.RoleMetadata
		if c.software != "" { // franz-go has other connections for Produce
			role = witness.RoleWaiting
		}
		c.witness.Used(c.clientID, role)
	default:
		c.witness.Used(c.clientID, witness.RoleWaiting)
	}
}

// witnessProduce reports a Produce request that has been handled.
func (c *conn) witnessProduce(call *produceCall) {
	role := witness.RoleWaiting
	if call.acks == 0 {
		role = witness.RoleUnacknowledged
	}
	c.witness.Used(c.clientID, role)
}

// witnessRequest reports a request that has been handled. Produce, Fetch and commits have their own functions.
func (c *conn) witnessRequest(req kmsg.Request, resp kmsg.Response) {
	if c.witness == nil {
		return
	}
	switch req := req.(type) {
	case *kmsg.MetadataRequest:
		for _, t := range resp.(*kmsg.MetadataResponse).Topics {
			if t.ErrorCode == kerr.UnknownTopicOrPartition.Code {
				c.witness.Missed(orEmpty(t.Topic))
			}
		}
	case *kmsg.JoinGroupRequest:
		if len(req.Protocols) > 0 {
			subscription, _ := group.ParseSubscription(req.Protocols[0].Metadata) // another kind of group has no topics
			c.witnessSubscription(req.Group, subscription.Topics)
		}
	case *kmsg.ConsumerGroupHeartbeatRequest:
		if req.SubscribedTopicNames != nil || req.SubscribedTopicRegex != nil {
			c.witnessSubscription(req.Group, req.SubscribedTopicNames)
		}
	}
}

func (c *conn) witnessSubscription(group string, topics []string) {
	missing := slices.DeleteFunc(slices.Clone(topics), func(name string) bool {
		_, err := c.b.Catalog.Topic(name)
		return err == nil
	})
	c.witness.Subscribed(group, topics, missing)
}

// witnessCommit reports offsets that the coordinator has answered with this code.
func (c *conn) witnessCommit(group string, set *commitSet, code int16) {
	if c.witness == nil {
		return
	}
	var topics []string
	for p := range set.offsets {
		topics = append(topics, p.Topic().Name())
	}
	c.witness.Committed(group, topics, kerr.ErrorForCode(code))
}

// witnessBatch reports a batch that has been appended, or has failed with err.
func (c *conn) witnessBatch(call *produceCall, b *producedBatch, err error) {
	if c.witness == nil {
		return
	}
	t := &call.resp.Topics[b.topic]
	topic := c.topicName(topicRef{t.Topic, t.TopicID, call.version >= 13})
	if err != nil {
		c.witness.Wrote(topic, 0, err)
		return
	}
	c.witness.Wrote(topic, int(batch.Batch(b.records).Count()), nil)
}

// witnessFetch reports the offsets from which the current fetch reads, before it waits for records.
func (c *conn) witnessFetch() {
	if c.witness == nil {
		return
	}
	for i := range c.fetcher.parts {
		if p := &c.fetcher.parts[i]; p.err == nil {
			c.witness.Fetched(p.p.TopicPartition(), p.offset, p.offset)
		}
	}
}

// witnessDelivery reports the records of the current fetch. The files of a test's engine are not mapped, so they can be read here.
func (c *conn) witnessDelivery() {
	if c.witness == nil {
		return
	}
	for _, p := range c.fetcher.answered {
		if end, ok := batch.EndOfRun(p.got.Bytes); ok {
			c.witness.Fetched(p.p.TopicPartition(), p.offset, end)
		}
	}
}
