package elected

import (
	"cmp"
	"context"

	"github.com/runnelmq/runnel/internal/meta"
	"github.com/runnelmq/runnel/internal/statelog"
)

// Import creates a queue, all or nothing. It replaces one of that name that is not open. fill writes the queue's settings, floors
// and job tables into an empty store, with the cluster's topic ids and offsets. Import itself copies the records of the topics.
func (qs *Queues) Import(ctx context.Context, queue string, fill func(dst *meta.Store) error) error {
	s := qs.site(queue)
	exists, err := qs.Has(ctx, queue)
	if exists {
		err = qs.Delete(ctx, queue)
	}
	if err == nil {
		err = s.checkName(ctx, "")
	}
	if err == nil {
		err = s.createState(ctx)
	}
	if err != nil {
		return err
	}

	t := newTerm(ctx, s)
	defer t.close()
	if err := t.importState(fill); err != nil {
		return cmp.Or(context.Cause(t.ctx), err)
	}
	return s.publish(ctx)
}

// importState leaves a log without a creation, which no keeper accepts before the end of its rewrite.
func (t *term) importState(fill func(*meta.Store) error) (err error) {
	if err := t.openEngine(); err != nil {
		return err
	}
	if t.number, err = statelog.Claim(t.ctx, t.log); err != nil {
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
	if err := t.coordinator().StartFilled(); err != nil {
		return err
	}
	if q := t.coordinator().Queue(t.queue); q != nil {
		if err := t.mirror.Collect(t.ctx, q, t.writer.Confirm); err != nil {
			return err
		}
	}
	t.writer.Start(t.store, t.number, statelog.Position{})
	t.spawn(t.writer.Run)
	return t.writer.Rewrite()
}

// copyTopics precedes the loading of the queue, which would drop the jobs that have no copies yet.
func (t *term) copyTopics() error {
	queues, err := t.store.Queues()
	if err != nil {
		return err
	}
	if t.feed, err = newFeed(t, t.mirror.Topics); err != nil {
		return err
	}
	if err := t.feed.change(t.ctx, queues[t.queue].Topics, nil, func() error { return nil }); err != nil {
		return err
	}
	t.spawn(t.feed.run)
	return t.feed.CatchUp(t.ctx)
}
