package ops

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// RemoveTopic deletes a group's offsets in a topic, or takes the topic out of a queue. PlanRemoveTopic only says what
// that destroys.
var (
	RemoveTopic     = defineOnBackend("groups.remove_topic", Write, topicRemover{execute: true}.run)
	PlanRemoveTopic = defineOnBackend("groups.plan_remove_topic", ReadAll, topicRemover{}.run)
)

// RemoveTopicRequest names a group or a queue, and one of its topics.
type RemoveTopicRequest struct {
	Group Text   `json:"group"`
	Queue bool   `json:"queue,omitzero"` // the name must be a queue's
	Topic string `json:"topic"`
}

// TopicRemoved is the result of RemoveTopic.
type TopicRemoved struct {
	Group    Text   `json:"group"`
	Topic    string `json:"topic"`
	Executed bool   `json:"executed"`
}

type topicRemover struct{ execute bool }

func (r topicRemover) run(ctx context.Context, b backendClient, req RemoveTopicRequest, out Out[TopicRemoved]) error {
	name := string(req.Group)
	isQueue := req.Queue || b.meansQueue(ctx, req.Group)
	survey := req.surveyGroup
	if isQueue {
		survey = req.surveyQueue
	}
	tps, err := survey(ctx, b, out)
	if err == nil && r.execute && !isQueue && !out.inProgram() {
		err = removeStoredMembers(b.engine, name)
	}
	if err == nil && r.execute {
		err = b.client.Admin().DeleteOffsets(ctx, name, tps...)
	}
	if err != nil {
		return err
	}
	return out.Send(TopicRemoved{req.Group, req.Topic, r.execute})
}

// surveyQueue sends notes on what the queue loses with the topic, and returns the argument for DeleteOffsets. The topic need not exist
// any more.
func (req RemoveTopicRequest) surveyQueue(ctx context.Context, b backendClient, out Out[TopicRemoved]) ([]stream.TopicPartition, error) {
	name := string(req.Group)
	info, err := b.describeQueue(ctx, name)
	if err != nil || !slices.Contains(info.Topics, req.Topic) {
		return nil, cmp.Or(err, notItsTopic(name, req.Topic))
	}
	use, err := b.topicUse(name, req.Topic, &info)
	if err != nil {
		return nil, err
	}
	if use.IsOpen {
		return nil, fmt.Errorf("%w; take the topic out of its Topics first", kafka.QueueIsOpenOn(name, req.Topic))
	}
	out.Notef("removing %s makes %s forget %s and %s; their records stay, and if the queue gets the topic again, it "+
		"delivers all of them", req.Topic, kafka.Printable(name), count(use.OpenJobs, "open job"), count(use.DeadJobs, "dead letter"))
	noteHistory(out, name, info.KeepFinished, " in "+req.Topic)
	return []stream.TopicPartition{{Topic: req.Topic}}, nil
}

// surveyGroup sends a note on what a consumer group loses with the topic, and returns the argument for DeleteOffsets.
func (req RemoveTopicRequest) surveyGroup(
	_ context.Context, b backendClient, out Out[TopicRemoved],
) (tps []stream.TopicPartition, _ error) {
	if b.engine == nil {
		return nil, errNeedsEngine
	}
	name := string(req.Group)
	d, err := internals.Broker(b.engine).GroupAdmin.DescribeGroup(name)
	if err != nil {
		return nil, err
	}
	for _, offset := range d.Offsets {
		if tp := offset.Partition.TopicPartition(); tp.Topic == req.Topic {
			tps = append(tps, tp)
		}
	}
	if len(tps) == 0 {
		for _, p := range internals.Broker(b.engine).GroupAdmin.Uncommitted(d) {
			if p.Topic().Name() == req.Topic {
				out.Notef("%s has no offsets in %s, and forgets its lag there; if it reads the topic again, it starts where its reset "+
					"policy says", kafka.Printable(name), req.Topic)
				return []stream.TopicPartition{p.TopicPartition()}, nil
			}
		}
		return nil, fmt.Errorf("group %s has no offsets in the topic %s", kafka.Printable(name), kafka.Printable(req.Topic))
	}
	out.Notef("%s forgets its offsets in %s; if it reads %s again, it starts where its reset policy says",
		kafka.Printable(name), count(len(tps), "partition"), req.Topic)
	return tps, nil
}
