package wire

import (
	"encoding/base64"
	"os"
	"path/filepath"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// Each new directory has a cluster id of its own, and keeps it. One of an earlier version keeps the id that all had.
func TestClusterID(t *testing.T) {
	idOf := func(dir string) string {
		eng := kit.Must(stream.Open(dir, nil))(t)
		defer eng.Close()
		c := connect(t, kit.Must(Serve(eng, nil, nil))(t))
		id := *call[*kmsg.MetadataResponse](c, &kmsg.MetadataRequest{Version: 13}).ClusterID
		described := call[*kmsg.DescribeClusterResponse](c, kmsg.NewPtrDescribeClusterRequest())
		kit.Eq(t, "id of DescribeCluster", described.ClusterID, id)
		kit.Eq(t, "bytes", len(kit.Must(base64.RawURLEncoding.DecodeString(id))(t)), 16)
		return id
	}
	dir := t.TempDir()
	first := idOf(dir)
	kit.Eq(t, "after a restart", idOf(dir), first)
	kit.Eq(t, "another directory has the same", idOf(t.TempDir()) == first, false)

	old := "runnel 1\nid 4249b135c0cef548d156d238f6af4039\nmeta made\n"
	kit.Check(t, os.WriteFile(filepath.Join(dir, "RUNNEL"), []byte(old), 0o600))
	kit.Eq(t, "of an earlier release", idOf(dir), "UnVubmVsLWVtYmVkZGVkAA")
}

// The quorum is this broker alone, and exists only for the cluster's metadata.
func TestDescribeQuorum(t *testing.T) {
	c := connect(t, newServer(t, nil))
	ask := func(topic string) kmsg.DescribeQuorumResponseTopicPartition {
		return call[*kmsg.DescribeQuorumResponse](c, &kmsg.DescribeQuorumRequest{
			Version: 2,
			Topics: []kmsg.DescribeQuorumRequestTopic{
				{Topic: topic, Partitions: make([]kmsg.DescribeQuorumRequestTopicPartition, 1)},
			},
		}).Topics[0].Partitions[0]
	}
	quorum := ask("__cluster_metadata")
	kit.Eq(t, "code", quorum.ErrorCode, 0)
	kit.Eq(t, "leader", quorum.LeaderID, nodeID)
	kit.Eq(t, "voters", len(quorum.CurrentVoters), 1)
	kit.Eq(t, "voter", quorum.CurrentVoters[0].ReplicaID, nodeID)
	kit.Eq(t, "another topic", ask("orders").ErrorCode, kerr.UnknownTopicOrPartition.Code)
}
