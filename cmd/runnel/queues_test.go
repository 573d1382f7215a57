package main

import (
	"fmt"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// fillQueue leaves three dead records, and seven that are ready.
func fillQueue(t *testing.T, e *stream.Engine) {
	fillGroups(t, e) // its commits make the records durable
	ctx := t.Context()
	q := kit.Must(e.NewQueue(ctx, stream.QueueConfig{Group: "mail", Topics: []string{"orders"}}))(t)
	for n := 0; n < 10; {
		for _, d := range kit.Must(q.Receive(ctx, 10))(t) {
			n++
			if string(d.Value) < "order 3" {
				kit.Check(t, q.Reject(ctx, fmt.Errorf("cannot send %s\n\x1b[2J", d.Value), d))
			}
		}
	}
	kit.Check(t, q.Close(ctx))
}

// Dead jobs are shown safely, and only the selected ones run again.
func TestQueues(t *testing.T) { transcripts(t, "queues", fillQueue) }

func TestListingsOfAllQueues(t *testing.T) {
	kit.Slow(t)
	ownedTranscripts(t, "queues.all", fillTwoQueues)
}

// fillTwoQueues leaves each with a dead job and a ready one.
func fillTwoQueues(t *testing.T, e *stream.Engine) {
	ctx := t.Context()
	p := kit.Must(e.NewProducer(ctx, stream.ProducerConfig{}))(t)
	for queue, topic := range map[string]string{"first": "a", "second": "b"} {
		kit.Check(t, e.Admin().CreateTopic(ctx, topic, stream.TopicConfig{}))
		for _, value := range []string{"fails", "waits"} {
			kit.Must(p.ProduceSync(ctx, &stream.Record{Topic: topic, Value: []byte(value)}))(t)
		}
		q := kit.Must(e.NewQueue(ctx, stream.QueueConfig{Group: queue, Topics: []string{topic}}))(t)
		kit.Check(t, q.Reject(ctx, fmt.Errorf("%s has failed", queue), kit.Must(q.Receive(ctx, 1))(t)...))
		kit.Check(t, q.Close(ctx))
	}
}
