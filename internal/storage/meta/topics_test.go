package meta

import (
	"fmt"
	"strings"
	"testing"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// DropTopic removes every key of its topic, and none of another topic.
func TestDropTopicDropsAllOfItAndNothingElse(t *testing.T) {
	s := open(t, vfs.NewSim(5))
	defer s.Close()
	// Neighbours in the key space, also where the id is all ones.
	topics := []Topic{
		{Name: "Orders", ID: TopicID{1}, Partitions: 2, State: Live, Config: map[string]string{"segment.bytes": "4096"}},
		{Name: "a", ID: TopicID{2}, Partitions: 1, State: Live},
		{Name: "z", Partitions: 1, State: Live},
	}
	for i := range topics[2].ID {
		topics[2].ID[i] = 0xff
	}
	for _, topic := range topics {
		kit.Check(t, s.PutTopic(topic))
		for n := range int32(2) {
			p := PartitionID{topic.ID, n}
			kit.Check(t, s.MarkDirty(p, 0, 0))
			kit.Check(t, s.SetRecoveryPoint(p, 1, false))
			b := s.NewBatch()
			b.SetOffset(p, "g", Offset{Offset: 9, LeaderEpoch: 2, Time: 77, Metadata: "m"})
			b.SetSequence(p, "n", Sequence{Sequence: 5, Next: 6})
			kit.Check(t, b.Commit(true))
		}
	}
	for k, dropped := range topics {
		kit.Check(t, s.BeginDeletion(dropped))
		kit.Check(t, s.DropTopic(dropped))
		left, err := s.Topics()
		kit.Check(t, err)
		if len(left) != len(topics)-k-1 {
			t.Fatalf("%d topics left", len(left))
		}
		for i, topic := range topics {
			p := PartitionID{topic.ID, 1}
			o, ok, err := s.Offset(p, "g")
			kit.Check(t, err)
			q := kit.Must(s.Sequence(p, "n"))(t)
			st := kit.Must(s.Partition(p))(t)
			gone := i <= k
			if ok == gone || (q == Sequence{}) != gone || (st == Partition{}) != gone {
				t.Fatalf("after dropping %q: %q has %+v %+v %+v", dropped.Name, topic.Name, o, q, st)
			}
			if !gone && (o != Offset{9, 2, 77, "m"} || q != Sequence{5, 6}) {
				t.Fatalf("%+v %+v", o, q)
			}
		}
	}
}

// Topics read back as they were written.
func TestTopicsComeBackAsTheyWere(t *testing.T) {
	s := open(t, vfs.NewSim(6))
	defer s.Close()
	want := Topic{
		Name: "Orders", ID: TopicID{1, 2, 3}, Partitions: 4, State: Deleting, Config: map[string]string{"segment.ms": "1"},
	}
	kit.Check(t, s.PutTopic(want))
	got := kit.Must(s.Topics())(t)
	if len(got) != 1 || fmt.Sprint(got[0]) != fmt.Sprint(want) {
		t.Fatalf("%v", got)
	}
	if len(want.ID.String()) != 22 || strings.ContainsAny(want.ID.String(), "+/=") {
		t.Fatalf("id %s", want.ID)
	}
}
