package wire

import (
	"cmp"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
)

func (c *conn) describeCluster(req *kmsg.DescribeClusterRequest, resp *kmsg.DescribeClusterResponse) {
	const brokers, controllers = 1, 2
	switch req.EndpointType {
	case brokers:
		resp.ClusterID, resp.ControllerID = c.b.ClusterID(), nodeID
		resp.Brokers = []kmsg.DescribeClusterResponseBroker{{NodeID: nodeID, Host: c.host, Port: c.port}}
		resp.ClusterAuthorizedOperations = operationsIf(req.IncludeClusterAuthorizedOperations, allOnCluster)
	case controllers:
		resp.ErrorCode, resp.ErrorMessage = kerr.MismatchedEndpointType.Code, new("this is a broker, not a controller")
	default:
		resp.ErrorCode = kerr.UnsupportedEndpointType.Code
	}
}

// describeQuorum names this broker as the leader and only voter. It has no log of metadata, so all offsets are 0.
func (c *conn) describeQuorum(req *kmsg.DescribeQuorumRequest, resp *kmsg.DescribeQuorumResponse) {
	now := c.b.NowMillis()
	voters := []kmsg.DescribeQuorumResponseTopicPartitionReplicaState{
		{ReplicaID: nodeID, LastFetchTimestamp: now, LastCaughtUpTimestamp: now},
	}
	for _, t := range req.Topics {
		out := kmsg.DescribeQuorumResponseTopic{Topic: t.Topic}
		for _, p := range t.Partitions {
			quorum := kmsg.DescribeQuorumResponseTopicPartition{Partition: p.Partition}
			if t.Topic == kafka.ClusterMetadata && p.Partition == 0 {
				quorum.LeaderID, quorum.LeaderEpoch = nodeID, c.b.Epoch()
				quorum.CurrentVoters = voters
			} else {
				quorum.ErrorCode = kerr.UnknownTopicOrPartition.Code
			}
			out.Partitions = append(out.Partitions, quorum)
		}
		resp.Topics = append(resp.Topics, out)
	}
	listener := kmsg.DescribeQuorumResponseNodeListener{Name: "CONTROLLER", Host: c.host, Port: uint16(c.port)}
	resp.Nodes = []kmsg.DescribeQuorumResponseNode{
		{NodeID: nodeID, Listeners: []kmsg.DescribeQuorumResponseNodeListener{listener}},
	}
}

// describeLogDirs reports the data directory and the sizes of its partitions. It leaves out partitions that are unknown or offline.
// A null list of topics means all topics.
func (c *conn) describeLogDirs(req *kmsg.DescribeLogDirsRequest, resp *kmsg.DescribeLogDirsResponse) {
	wanted := map[kafka.TopicPartition]bool{}
	for _, t := range req.Topics {
		for _, n := range t.Partitions {
			if p, err := c.partitionNamed(t.Topic, n); err == nil {
				wanted[p.TopicPartition()] = true
			}
		}
	}
	topics, err := c.b.Catalog.Topics()
	dir := kmsg.DescribeLogDirsResponseDir{ErrorCode: errorCode(err)}
	dir.Dir, dir.UsableBytes, dir.TotalBytes = c.b.DiskSpace()
	for _, t := range topics {
		var out []kmsg.DescribeLogDirsResponseDirTopicPartition
		for n := range int32(t.PartitionCount()) {
			if req.Topics != nil && !wanted[kafka.TopicPartition{Topic: t.Name(), Partition: n}] {
				continue
			}
			if p := t.UsedPartition(n); p == nil {
				out = append(out, kmsg.DescribeLogDirsResponseDirTopicPartition{Partition: n})
			} else if l, err := p.Log(); err == nil {
				out = append(out, kmsg.DescribeLogDirsResponseDirTopicPartition{Partition: n, Size: l.BatchBytes()})
			}
		}
		if out != nil {
			dir.Topics = append(dir.Topics, kmsg.DescribeLogDirsResponseDirTopic{Topic: t.Name(), Partitions: out})
		}
	}
	resp.Dirs = append(resp.Dirs, dir)
}

// maxPage limits the partitions of one DescribeTopicPartitions response (max.request.partition.size.limit).
const maxPage = 2000

func (c *conn) describeTopicPartitions(
	req *kmsg.DescribeTopicPartitionsRequest, resp *kmsg.DescribeTopicPartitionsResponse,
) {
	var names []string
	for _, t := range req.Topics {
		names = append(names, t.Topic)
	}
	from := cmp.Or(req.Cursor, &kmsg.DescribeTopicPartitionsRequestCursor{})
	var invalid error
	if from.Partition < 0 || (req.Cursor != nil && names != nil && !slices.Contains(names, from.Topic)) {
		invalid = kerr.InvalidRequest
	}
	if names == nil {
		names = c.topicNames()
	}
	slices.Sort(names)
	room := int(max(1, min(req.ResponsePartitionLimit, maxPage)))
	for _, name := range slices.Compact(names) {
		if name < from.Topic && invalid == nil {
			continue
		}
		if room == 0 {
			resp.NextCursor = cmp.Or(resp.NextCursor, &kmsg.DescribeTopicPartitionsResponseNextCursor{Topic: name})
			return
		}
		t, err := c.b.Catalog.Topic(name)
		err = cmp.Or(invalid, kafka.CheckTopicName(name), err)
		out := kmsg.DescribeTopicPartitionsResponseTopic{
			Topic: &name, ErrorCode: errorCode(err), AuthorizedOperations: allOnTopic,
		}
		if err == nil {
			first, end := 0, t.PartitionCount()
			if name == from.Topic {
				first = min(int(from.Partition), end)
			}
			if end-first > room {
				end = first + room
				resp.NextCursor = &kmsg.DescribeTopicPartitionsResponseNextCursor{Topic: name, Partition: int32(end)}
			}
			out.TopicID = t.ID()
			out.Partitions = describedPartitions(t, int32(first), int32(end))
			room -= end - first
		}
		resp.Topics = append(resp.Topics, out)
	}
}

// topicNames lists all topics, in order.
func (c *conn) topicNames() (names []string) {
	topics, _ := c.b.Catalog.Topics() // it fails only after the server has closed
	for _, t := range topics {
		names = append(names, t.Name())
	}
	return names
}

func describedPartitions(t *broker.Topic, first, end int32) (out []kmsg.DescribeTopicPartitionsResponseTopicPartition) {
	self, none := []int32{nodeID}, []int32{}
	for n := first; n < end; n++ {
		out = append(out, kmsg.DescribeTopicPartitionsResponseTopicPartition{
			Partition: n, LeaderID: nodeID, LeaderEpoch: t.LeaderEpoch(n),
			Replicas: self, ISR: self, EligibleLeaderReplicas: none, LastKnownELR: none,
		})
	}
	return out
}

// electLeaders has nothing to do: the one broker leads every partition.
func (c *conn) electLeaders(req *kmsg.ElectLeadersRequest, resp *kmsg.ElectLeadersResponse) {
	for _, t := range req.Topics {
		out := make([]kmsg.ElectLeadersResponseTopicPartition, len(t.Partitions))
		for i, n := range t.Partitions {
			_, err := c.partitionNamed(t.Topic, n)
			out[i].Partition, out[i].ErrorCode = n, cmp.Or(errorCode(err), kerr.ElectionNotNeeded.Code)
		}
		resp.Topics = append(resp.Topics, kmsg.ElectLeadersResponseTopic{Topic: t.Topic, Partitions: out})
	}
}

// listPartitionReassignments answers that there are none. "kafka-topics.sh --describe" asks.
func (*conn) listPartitionReassignments(
	*kmsg.ListPartitionReassignmentsRequest, *kmsg.ListPartitionReassignmentsResponse,
) {
}
