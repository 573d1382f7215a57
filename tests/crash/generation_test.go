package crash

import (
	"errors"
	"testing"

	"github.com/runnelmq/runnel/group"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// A member of an old generation can neither commit in a partition that has moved nor send heartbeats. (E2)
func TestOldGenerationsAreRefused(t *testing.T) {
	eng, err := stream.OpenMemory(nil)
	kit.Check(t, err)
	defer eng.Close()
	ctx := t.Context()
	kit.Check(t, eng.Admin().CreateTopic(ctx, "topic", stream.TopicConfig{Partitions: 2}))
	join := func() stream.Consumer {
		return kit.Must(eng.NewConsumer(ctx, stream.ConsumerConfig{Group: "group", Topics: []string{"topic"}, MaxWait: -1}))(t)
	}
	poll := func(cs ...stream.Consumer) {
		for range 4 { // each member handles the rebalances that the others caused
			for _, c := range cs {
				kit.Must(c.Poll(ctx, 1))(t)
			}
		}
	}
	first := join()
	old := first.Group()
	second := join()
	poll(first, second)
	if err := first.Subscribe("topic"); err != nil { // its heartbeat shows that it knows the new generation
		t.Fatal(err)
	}
	if now := first.Group(); now.Generation <= old.Generation || now.MemberID != old.MemberID {
		t.Fatalf("E2: %+v became %+v", old, now)
	}
	b := internals.Broker(eng)
	p, err := b.Catalog.Partition(second.Assignment()[0])
	kit.Check(t, err)
	id := group.Identity{Group: "group", MemberID: old.MemberID, Generation: old.Generation}
	if err := b.Offsets.CommitOffsets(ctx, id, []broker.Commit{{Partition: p}}); !errors.Is(err, stream.ErrIllegalGeneration) {
		t.Errorf("E2: a commit of generation %d: %v", old.Generation, err)
	}
	beat := group.HeartbeatRequest{Identity: id, Local: &group.Local{}}
	if _, err := b.Groups().ConsumerHeartbeat(beat); !errors.Is(err, kafka.ErrFencedEpoch) {
		t.Errorf("E2: a heartbeat of generation %d: %v", old.Generation, err)
	}
	id.MemberID, id.Generation = second.Group().MemberID, second.Group().Generation
	if err := b.Offsets.CommitOffsets(ctx, id, []broker.Commit{{Partition: p}}); err != nil {
		t.Errorf("E2: a commit of the owner: %v", err)
	}
	if err := second.Close(ctx); err != nil {
		t.Error(err)
	}
	if err := b.Offsets.CommitOffsets(ctx, id, []broker.Commit{{Partition: p}}); !errors.Is(err, stream.ErrUnknownMember) {
		t.Errorf("E2: a commit of a member that has left: %v", err)
	}
}
