package wire

import (
	"cmp"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/broker"
)

var adminAPIs = []api{
	durable(inTurn(topicTurns, handler(0, 7, (*conn).createTopics))),
	durable(inTurn(topicTurns, handler(0, 6, (*conn).deleteTopics))),
	durable(inTurn(topicTurns, handler(0, 3, (*conn).createPartitions))),
	durable(inTurn(topicTurns, handler(0, 2, (*conn).deleteRecords))),
	handler(0, 2, (*conn).describeCluster),
	handler(0, 2, (*conn).describeQuorum),
	handler(0, 4, (*conn).describeLogDirs),
	handler(0, 0, (*conn).describeTopicPartitions),
	handler(0, 2, (*conn).electLeaders),
	handler(0, 0, (*conn).listPartitionReassignments),
}

// maxNewPartitions is how many partitions one request may create. Kafka has the same limit.
const maxNewPartitions = 10_000

// partitionBudget counts the partitions that a request asks for.
type partitionBudget int

func (b *partitionBudget) spend(n int) error {
	if n > maxNewPartitions-int(*b) {
		return refusef(kerr.PolicyViolation, "one request may create at most %d partitions", maxNewPartitions)
	}
	*b += partitionBudget(max(n, 0))
	return nil
}

// eachChange calls fn once for each key in a request's list of changes. It passes fn an error if the key appears more than once, or
// the connection has ended. fn must then respond with that error, and change nothing.
func eachChange[E any, K comparable](c *conn, list []E, key func(*E) K, fn func(e *E, err error)) {
	count := map[K]int{}
	for i := range list {
		count[key(&list[i])]++
	}
	for i := range list {
		k := key(&list[i])
		if count[k] == 1 {
			fn(&list[i], c.ctx.Err())
		} else if count[k] > 1 {
			fn(&list[i], refusef(kerr.InvalidRequest, "the request names it more than once"))
		}
		delete(count, k)
	}
}

func (c *conn) createTopics(req *kmsg.CreateTopicsRequest, resp *kmsg.CreateTopicsResponse) {
	var budget partitionBudget
	name := func(t *kmsg.CreateTopicsRequestTopic) string { return t.Topic }
	eachChange(c, req.Topics, name, func(t *kmsg.CreateTopicsRequestTopic, err error) {
		out := kmsg.NewCreateTopicsResponseTopic()
		spec, invalid := c.specOf(t)
		if err = cmp.Or(err, invalid, budget.spend(spec.Partitions)); err == nil {
			out.TopicID, err = c.b.Catalog.CreateTopicFrom(t.Topic, spec, req.ValidateOnly)
		}
		out.Topic = t.Topic
		out.ErrorCode = errorCode(err)
		out.ErrorMessage = errorMessage(err)
		if err == nil {
			out.NumPartitions, out.ReplicationFactor = int32(spec.Partitions), 1
			for _, e := range topicEntries(spec) {
				out.Configs = append(out.Configs, kmsg.CreateTopicsResponseTopicConfig{
					Name: e.Name, Value: e.Value, Source: int8(e.Source),
				})
			}
		}
		resp.Topics = append(resp.Topics, out)
	})
}

func (c *conn) specOf(t *kmsg.CreateTopicsRequestTopic) (s broker.TopicSpec, err error) {
	s.Config, s.Inert = map[string]string{}, map[string]string{}
	for _, e := range t.Configs {
		if e.Value == nil {
			return s, refusef(kerr.InvalidConfig, "%s has no value", e.Name)
		}
		if err := editSetting(&s, settingEdit{Name: e.Name, Value: e.Value}); err != nil {
			return s, err
		}
	}
	s.Partitions, err = c.partitionsOf(t)
	return s, err
}

// partitionsOf checks the replicas of a new topic, and returns its number of partitions.
func (c *conn) partitionsOf(t *kmsg.CreateTopicsRequestTopic) (int, error) {
	assigned := len(t.ReplicaAssignment)
	switch factor := t.ReplicationFactor; {
	case assigned > 0 && (t.NumPartitions != -1 || factor != -1):
		return 0, refusef(kerr.InvalidRequest, "with a replica assignment, partitions and replication factor must be -1")
	case factor == 0 || factor < -1:
		return 0, refusef(kerr.InvalidReplicationFactor, "the replication factor must be positive, or -1 for the default")
	case factor > 1 && !c.o.ClampReplication:
		return 0, refusef(kerr.InvalidReplicationFactor,
			"the replication factor is %d, but there is one broker; see wire.Options.ClampReplication", factor)
	case t.NumPartitions != -1:
		return int(t.NumPartitions), nil
	}
	seen := seenSet[int32]{}
	for _, a := range t.ReplicaAssignment {
		if a.Partition < 0 || int(a.Partition) >= assigned || !seen.first(a.Partition) {
			return 0, refusef(kerr.InvalidReplicaAssignment, "the partitions must be numbered from 0, each once")
		}
		if err := checkReplicas(a.Replicas); err != nil {
			return 0, err
		}
	}
	return cmp.Or(assigned, c.defaultPartitions()), nil
}

// defaultPartitions is Kafka's num.partitions.
func (c *conn) defaultPartitions() int {
	if t := c.b.Catalog.AutoCreate(); t != nil {
		return t.Partitions
	}
	return 1
}

func checkReplicas(replicas []int32) error {
	if !slices.Equal(replicas, []int32{nodeID}) {
		return refusef(kerr.InvalidReplicaAssignment, "the only replica must be broker %d", nodeID)
	}
	return nil
}

func (c *conn) createPartitions(req *kmsg.CreatePartitionsRequest, resp *kmsg.CreatePartitionsResponse) {
	var budget partitionBudget
	name := func(t *kmsg.CreatePartitionsRequestTopic) string { return t.Topic }
	eachChange(c, req.Topics, name, func(t *kmsg.CreatePartitionsRequestTopic, err error) {
		if err == nil {
			err = c.b.Catalog.EditTopic(t.Topic, req.ValidateOnly, func(s *broker.TopicSpec) error { return growSpec(s, t, &budget) })
		}
		resp.Topics = append(resp.Topics, kmsg.CreatePartitionsResponseTopic{
			Topic: t.Topic, ErrorCode: errorCode(err), ErrorMessage: errorMessage(err),
		})
	})
}

func growSpec(s *broker.TopicSpec, t *kmsg.CreatePartitionsRequestTopic, budget *partitionBudget) error {
	if int(t.Count) <= s.Partitions {
		return refusef(kerr.InvalidPartitions, "the topic already has %d partitions, %d requested", s.Partitions, t.Count)
	}
	more := int(t.Count) - s.Partitions
	if n := len(t.Assignment); n > 0 && n != more {
		return refusef(kerr.InvalidReplicaAssignment, "%d assignments for %d new partitions", n, more)
	}
	for _, a := range t.Assignment {
		if err := checkReplicas(a.Replicas); err != nil {
			return err
		}
	}
	s.Partitions += more
	return budget.spend(more)
}

func (c *conn) deleteTopics(req *kmsg.DeleteTopicsRequest, resp *kmsg.DeleteTopicsResponse) {
	for _, name := range req.TopicNames {
		req.Topics = append(req.Topics, kmsg.DeleteTopicsRequestTopic{Topic: &name})
	}
	key := func(t *kmsg.DeleteTopicsRequestTopic) string { return string(t.TopicID[:]) + orEmpty(t.Topic) }
	eachChange(c, req.Topics, key, func(r *kmsg.DeleteTopicsRequestTopic, err error) {
		out := kmsg.DeleteTopicsResponseTopic{Topic: r.Topic, TopicID: r.TopicID}
		t, unknown := c.topicToDelete(r)
		if err = cmp.Or(err, unknown); err == nil {
			out.Topic = new(t.Name())
			out.TopicID = t.ID()
			err = c.b.Catalog.DeleteExactTopic(t)
		}
		out.ErrorCode, out.ErrorMessage = errorCode(err), errorMessage(err)
		resp.Topics = append(resp.Topics, out)
	})
}

func (c *conn) topicToDelete(r *kmsg.DeleteTopicsRequestTopic) (*broker.Topic, error) {
	if (r.Topic == nil) == (r.TopicID == [16]byte{}) {
		return nil, refusef(kerr.InvalidRequest, "give either the topic's name or its id")
	}
	return (&topicRef{orEmpty(r.Topic), r.TopicID, r.Topic == nil}).resolve(c.b.Catalog)
}

func (c *conn) deleteRecords(req *kmsg.DeleteRecordsRequest, resp *kmsg.DeleteRecordsResponse) {
	for _, t := range req.Topics {
		out := make([]kmsg.DeleteRecordsResponseTopicPartition, len(t.Partitions))
		for i, p := range t.Partitions {
			start, err := c.deleteBefore(t.Topic, p.Partition, p.Offset)
			out[i].Partition = p.Partition
			out[i].LowWatermark = start
			out[i].ErrorCode = errorCode(err)
		}
		resp.Topics = append(resp.Topics, kmsg.DeleteRecordsResponseTopic{Topic: t.Topic, Partitions: out})
	}
}

// deleteBefore deletes a partition's records below offset, and returns the new log start offset.
func (c *conn) deleteBefore(topic string, n int32, offset int64) (int64, error) {
	p, err := c.partitionNamed(topic, n)
	if err := cmp.Or(err, c.ctx.Err()); err != nil {
		return -1, err
	}
	if policy, set := p.Topic().Config()["cleanup.policy"]; set && !strings.Contains(policy, "delete") {
		return -1, kerr.PolicyViolation
	}
	if err := p.DeleteRecords(c.ctx, offset); err != nil {
		return -1, err
	}
	start, _, _, err := p.Bounds()
	return start, err
}
