package elected

import (
	"cmp"
	"context"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/workers/statelog"
)

// Import creates a queue, all or nothing. It replaces one of that name that is not open. fill writes the queue's settings, floors
// and job tables into an empty store, with the cluster's topic ids and offsets. Import itself copies the records of the topics.
func (qs *Queues) Import(ctx context.Context, queue string, fill func(dst *meta.Store) error) error {
	s := qs.site(queue)
	exists, err := qs.CheckImport(ctx, queue, func(string) error { return nil })
	if exists {
		err = qs.Delete(ctx, queue)
	}
	if err == nil {
		err = s.createState(ctx)
	}
	if err != nil {
		return err
	}

	t := newTerm(ctx, s)
	t.isImport = true
	defer t.close()
	if err := t.importState(fill); err != nil {
		return cmp.Or(context.Cause(t.ctx), err)
	}
	return s.publish(ctx)
}

// CheckImport returns the errors of Import that show without a change to the cluster, and reports whether Import would replace a
// queue. checkCreate asks the cluster whether it would create a topic.
func (qs *Queues) CheckImport(ctx context.Context, queue string, checkCreate func(topic string) error) (exists bool, err error) {
	s := qs.site(queue)
	topics := []string{s.state, s.calls, s.replies}
	// Has would not do here: it reports false for a queue that the client may not see, and Import would then overwrite its state.
	found, err := s.Cluster.Topics(ctx, topics)
	if err != nil {
		return false, err
	}
	if len(found) > 0 {
		if isUnused, err := s.isUnused(ctx, found); !isUnused {
			return err == nil, err
		}
	}
	if err := s.checkName(ctx, ""); err != nil {
		return false, err
	}
	for _, topic := range topics {
		if found[topic].Leaders != nil {
			continue
		}
		if err := checkCreate(topic); err != nil {
			return false, err
		}
	}
	if found[s.state].Leaders != nil {
		return false, s.checkSettings(ctx, kafka.ErrInvalidConfig)
	}
	return false, nil
}

// importState claims the state topic, fills the cache, and writes the cache to the topic as a rewrite. The log has no creation
// record, so no keeper accepts it before the rewrite is complete.
func (t *term) importState(fill func(*meta.Store) error) (err error) {
	if err := t.openEngine(); err != nil {
		return err
	}
	if t.claim, err = statelog.Claim(t.ctx, t.log); err != nil {
		return err
	}
	if err := t.mirror.Load(t.store); err != nil {
		return err
	}
	if err := fill(t.store); err != nil {
		return err
	}
	if err := t.copyTopics(); err != nil {
		return err
	}
	if err := t.loadQueue(); err != nil {
		return err
	}
	if err := t.collect(); err != nil {
		return err
	}
	t.writer.Start(t.store, t.claim, statelog.Position{})
	t.spawn(t.writer.Run)
	return t.writer.Rewrite()
}

// copyTopics starts the feed, and copies the queue's topics up to their ends. Call it before loadQueue, which would drop the jobs
// that have no copies yet.
func (t *term) copyTopics() error {
	if err := t.startFeed(); err != nil {
		return err
	}
	if err := t.feed.CatchUp(t.ctx); err != nil {
		return err
	}
	for _, topic := range t.storedTopics { // the first keeper would drop the jobs of a topic that one broker has not shown
		if t.mirror.Partitions(topic) == nil {
			if err := t.confirmMissing(t.ctx, topic, nil); err != nil {
				return err
			}
		}
	}
	return nil
}
