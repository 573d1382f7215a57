package state_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

var firstPartition = stream.TopicPartition{Topic: "events"}

// countThree has a processor count the events 1, 2 and 4, and stop.
func (r *rig) countThree() {
	r.Helper()
	p := r.start(summing)
	r.send("a", 1)
	r.send("a", 2)
	r.send("a", 4)
	r.settle()
	p.stop()
}

func (r *rig) setOffset(offset int64) {
	r.Helper()
	kit.Must(r.client.Admin().ResetOffsets(r.Context(), "p", stream.ToOffset(offset), firstPartition))(r)
}

func (r *rig) wantRefusal(text string) {
	r.Helper()
	p := r.start(summing)
	kit.Says(r, p.wait(), state.ErrPosition, text)
	kit.Is(r, r.metrics().Err, state.ErrPosition)
}

func (r *rig) wantTotal(want int) {
	r.Helper()
	p := r.start(summing)
	r.settle()
	p.wantSums(fmt.Sprint("a:", want))
	p.stop()
}

// Offsets that have expired change nothing.
func TestExpiredOffsets(t *testing.T) {
	everywhere(t, func(r *rig) {
		r.countThree()
		kit.Check(r, r.eng.Admin().DeleteGroup(r.Context(), "p"))
		r.wantTotal(7)
		r.send("a", 8)
		r.wantTotal(15)
	})
}

// A move back is refused with the offset that undoes it, and a move forward is obeyed and logged.
func TestResetOffsets(t *testing.T) {
	everywhere(t, func(r *rig) {
		r.countThree()
		r.send("a", 8)
		r.send("a", 16)
		r.setOffset(1)
		r.wantRefusal("moved back from offset 3 to 1")
		r.setOffset(4)
		r.wantTotal(23)
		kit.Contains(r, r.log.String(), "partition=events-0 from=3 to=4")
	})
}

// Input that was removed unread stops the processor until an operator accepts the loss.
func TestInputGoneUnread(t *testing.T) {
	everywhere(t, func(r *rig) {
		r.countThree()
		r.send("a", 8)
		r.send("a", 16)
		kit.Check(r, r.eng.Admin().DeleteRecords(r.Context(), map[stream.TopicPartition]int64{firstPartition: 4}))
		r.wantRefusal("offsets 3 to 3 of events-0 were removed before they were read")
		r.setOffset(0)
		r.wantTotal(23)

		kit.Check(r, r.eng.Admin().AddPartitions(r.Context(), "events", 2))
		r.sendTo(nil, 1, eventRecord("a", 32, epoch))
		kit.Check(r, r.eng.Admin().DeleteRecords(r.Context(), map[stream.TopicPartition]int64{{Topic: "events", Partition: 1}: 1}))
		r.wantRefusal("of events-1 were removed")
	})
}

// Markers and aborted records behind the position are no input, so their removal stops nothing.
func TestRemovedMarkers(t *testing.T) {
	everywhere(t, func(r *rig) {
		p := r.start(summing)
		r.settle()
		for _, commits := range []bool{true, false} {
			txn := r.begin()
			r.sendTo(txn, 0, eventRecord("a", 1, epoch))
			if commits {
				kit.Check(r, txn.Commit(r.Context()))
			} else {
				kit.Check(r, txn.Abort(r.Context()))
			}
			time.Sleep(6 * time.Minute)
		}
		kit.Eq(r, "lag", r.metrics().Lag, 0)
		p.stop()
		kit.Check(r, r.eng.Admin().DeleteRecords(r.Context(), map[stream.TopicPartition]int64{firstPartition: -1}))
		r.send("a", 2)
		r.wantTotal(3)
	})
}

// Offsets without a state are refused, and deleting the group computes all anew.
func TestOffsetsWithoutState(t *testing.T) {
	everywhere(t, func(r *rig) {
		r.config.Dir = r.TempDir()
		r.countThree()
		kit.Check(r, r.client.Admin().DeleteTopic(r.Context(), stateTopic))
		r.wantRefusal("has no state")
		kit.Check(r, r.eng.Admin().DeleteGroup(r.Context(), "p"))
		r.wantTotal(7)
	})
}

// An input that is deleted under a running processor is not taken for the old one when it is back.
func TestInputCreatedAgain(t *testing.T) {
	everywhere(t, func(r *rig) {
		r.countThree()
		p := r.start(summing)
		r.settle()
		kit.Check(r, r.eng.Admin().DeleteTopic(r.Context(), "events"))
		kit.Says(r, p.wait(), state.ErrPosition, "has been moved or created again")
		receipt := r.send("a", 8)
		r.setOffset(0)
		p = r.start(summing)
		kit.Check(r, p.Wait(r.Context(), receipt))
		p.wantSums("a:15")
	})
}

// Offsets that the processor has committed ahead of its state mean that the state has lost its end. Those records can be read again.
func TestStateBehindTheOffsets(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.countThree()
		r.send("a", 8)
		id := form.TopicID(kit.Must(r.eng.Admin().Topics(r.Context(), "events"))(r)[0].ID)
		ahead := stream.OffsetMetadata{Offset: 4, Metadata: form.Position{Offset: 4, TopicID: id}.Metadata()}
		kit.Check(r, r.eng.Admin().SetOffsets(r.Context(), "p", stream.Offsets{firstPartition: ahead}))
		r.wantRefusal("the state has lost all after offset 3")
		r.setOffset(3)
		r.wantTotal(15)
	})
}

// deafMember is a client whose group member hears of no loss, and does something before it first reads its group's offsets.
type deafMember struct {
	stream.Client
	meanwhile func(member string)
}

type deafListener struct{ stream.RebalanceListener }

func (deafListener) Lost([]stream.TopicPartition) {}

type delayedConsumer struct {
	stream.Consumer
	client *deafMember
}

func (c *deafMember) NewConsumer(ctx ctxType, config stream.ConsumerConfig) (stream.Consumer, error) {
	if config.Listener != nil {
		config.Listener = deafListener{config.Listener}
	}
	consumer, err := c.Client.NewConsumer(ctx, config)
	return delayedConsumer{consumer, c}, err
}

func (c delayedConsumer) Committed(ctx ctxType, tps ...stream.TopicPartition) (stream.Offsets, error) {
	if meanwhile := c.client.meanwhile; meanwhile != nil {
		c.client.meanwhile = nil
		meanwhile(c.Group().MemberID)
	}
	return c.Consumer.Committed(ctx, tps...)
}

// An owner that is replaced between its load and its look at the offsets does not take the next owner's commits for lost state.
func TestReplacedWhileStarting(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.countThree()
		members, resume := make(chan string), make(chan struct{})
		r.client = &deafMember{r.eng, func(member string) {
			members <- member
			<-resume
		}}
		first := r.start(summing)
		r.client = r.eng
		member := <-members
		second := r.start(summing)
		streamtest.Evict(r, r.eng, "p", member)
		kit.Check(r, second.Wait(r.Context(), r.send("a", 8)))

		close(resume)
		kit.Check(r, first.Wait(r.Context(), r.send("a", 16)))
		first.wantSums("a:31")
	})
}

// A new processor warns once that the oldest input is gone.
func TestStartBehindRemovedInput(t *testing.T) {
	onEngine(t, func(r *rig) {
		r.sendMany(5, 1)
		kit.Check(r, r.eng.Admin().DeleteRecords(r.Context(), map[stream.TopicPartition]int64{{Topic: events.Topic}: 3}))
		for range 2 {
			p := r.start(summing)
			r.settle()
			p.wantSums("k0:2")
			p.stop()
		}
		kit.Eq(r, "warnings", r.log.Count("starts behind input that has been removed"), 1)
	})
}
