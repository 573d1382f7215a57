package election

import (
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

func TestOneOwnerGetsAllPartitions(t *testing.T) {
	inputs, late := []string{"in"}, []string{"p.late"}
	owned := []stream.TopicPartition{{Topic: "in"}}
	for _, c := range []struct {
		name          string
		winner, loser stream.GroupMember
	}{
		{"the first by id", stream.GroupMember{ID: "a", Topics: inputs}, stream.GroupMember{ID: "b", Topics: inputs}},
		{"the present owner", stream.GroupMember{ID: "b", Topics: inputs, Owned: owned}, stream.GroupMember{ID: "a", Topics: inputs}},
		{"inputs before the owner", stream.GroupMember{ID: "b", Topics: inputs}, stream.GroupMember{ID: "a", Topics: late, Owned: owned}},
		{
			"the later of two owners",
			stream.GroupMember{ID: "b", Topics: inputs, Owned: owned, Generation: 5},
			stream.GroupMember{ID: "a", Topics: inputs, Owned: owned, Generation: 4},
		},
		{
			"no generation without partitions",
			stream.GroupMember{ID: "a", Topics: inputs, Generation: 4}, stream.GroupMember{ID: "b", Topics: inputs, Generation: 5},
		},
	} {
		want := map[string][]stream.TopicPartition{c.winner.ID: {{Topic: "in"}, {Topic: "in", Partition: 1}}}
		for _, members := range [][]stream.GroupMember{{c.winner, c.loser}, {c.loser, c.winner}} {
			kit.Eq(t, c.name, oneOwner{late[0]}.Assign(members, map[string]int32{"in": 2, "p.late": 1}), want)
		}
	}
}
