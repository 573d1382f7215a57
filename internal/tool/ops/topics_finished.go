package ops

import (
	"context"

	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// noteFinished sends a note on how many records are removed once a topic deletes finished records, and returns their number. It also
// notes what it cannot count. It fails only if ctx ends.
func noteFinished(ctx context.Context, e *stream.Engine, t *broker.Topic, o Observer) (records int64, err error) {
	var failed failures
	readers, err := t.Readers()
	if err != nil {
		o.Notef("the finished records of %s could not be counted: %v", t.Name(), err)
		return 0, nil
	}
	for _, p := range t.UsedPartitions() {
		if err := ctx.Err(); err != nil {
			return 0, err
		}
		n, err := finishedIn(p, readers)
		failed.add(err)
		records += n
	}
	if records > 0 {
		o.Notef("%s removes %s of %s that all its readers have finished", broker.DeleteFinished, count(records, "record"),
			t.Name())
	}
	for _, q := range internals.Broker(e).Queues().QueuesOf(t.Name()) {
		if settings, _ := q.Use(); settings.KeepFinished > 0 {
			o.Notef("the records of finished jobs stay for %v, since queue %s lists them in its history",
				settings.KeepFinished, kafka.Printable(q.Name()))
		}
	}
	if err := failed.err(); err != nil {
		o.Notef("not all finished records could be counted: %v", err)
	}
	return records, nil
}

func finishedIn(p *broker.Partition, ofTopic broker.Readers) (int64, error) {
	f, err := p.Log()
	if err != nil {
		return 0, err
	}
	readers, err := ofTopic.Of(p)
	if err != nil {
		return 0, err
	}
	start, _, _ := f.Bounds()
	needed := f.NeededBy(readers)
	if needed.From() <= start {
		return 0, nil
	}
	records, _, err := f.Backlog(start, needed.From(), true)
	return max(records-needed.Count(start, needed.From()), 0), err
}
