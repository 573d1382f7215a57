package keeper

import (
	"context"
	"iter"
	"time"

	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/stream"
)

// ListJobs yields the jobs that the filter selects.
func (c *Client) ListJobs(ctx context.Context, queue string, f stream.JobFilter) iter.Seq2[stream.Job, error] {
	return func(yield func(stream.Job, error) bool) {
		c.list(ctx, queue, listCall{filter: f}, func(i listItem) bool { return yield(i.job, i.err) })
	}
}

// ListChildren implements backend.Backend. The keeper also sends the children before first.
func (c *Client) ListChildren(ctx context.Context, queue string, parent ledger.Place, first string) iter.Seq2[stream.ChildJob, error] {
	return func(yield func(stream.ChildJob, error) bool) {
		c.list(ctx, queue, listCall{parent: &parent}, func(i listItem) bool {
			isSkipped := i.err == nil && i.child.Name < first
			return isSkipped || yield(i.child, i.err)
		})
	}
}

// CountChildren implements backend.Backend. It reads all children.
func (c *Client) CountChildren(ctx context.Context, queue string, parent ledger.Place) (all, open int64, _ error) {
	for child, err := range c.ListChildren(ctx, queue, parent, "") {
		if err != nil {
			return 0, 0, err
		}
		all++
		if child.Outcome == 0 {
			open++
		}
	}
	return all, open, nil
}

// closeCursorTime is how long a list waits to free its cursor, which otherwise expires.
const closeCursorTime = time.Second

func (c *Client) list(ctx context.Context, queue string, request listCall, yield func(listItem) bool) {
	request.cursor = randomNumber()
	defer func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), closeCursorTime)
		defer cancel()
		_ = c.try(ctx, queue, &listCall{cursor: request.cursor, serial: closesCursor})
	}()
	for ; !request.page.isLast; request.serial++ {
		if err := c.read(ctx, queue, &request); err != nil {
			yield(listItem{err: err})
			return
		}
		for _, item := range request.page.items {
			if !yield(item) {
				return
			}
		}
	}
}

// closesCursor, as the serial of a listCall, closes the cursor instead of requesting a page.
const closesCursor = -1

// listCall returns a page of jobs, or of a job's children. The first page opens the cursor.
type listCall struct {
	cursor int64
	serial int
	filter stream.JobFilter
	parent *ledger.Place

	page page
}

type page struct {
	items  []listItem
	isLast bool
}

type listItem struct {
	job   stream.Job
	child stream.ChildJob
	err   error
}

func (l *listCall) arguments(c *codec) {
	number(c, &l.cursor)
	number(c, &l.serial)
	c.filter(&l.filter)
	optional(c, &l.parent, (*codec).place)
}

func (l *listCall) results(c *codec) {
	list(c, &l.page.items, func(c *codec, item *listItem) {
		c.error(&item.err)
		if l.parent == nil {
			c.job(&item.job)
		} else {
			c.child(&item.child)
		}
	})
	c.flag(&l.page.isLast)
}

func (l *listCall) serve(ctx context.Context, in *incoming) (err error) {
	switch l.serial {
	case closesCursor:
		in.cursors.close(l.cursor)
		return nil
	case 0:
		if _, err := in.queue(); err != nil {
			return err
		}
		if err := in.cursors.open(l.cursor, l.items(in)); err != nil {
			return err
		}
	}
	l.page, err = in.cursors.page(ctx, l.cursor, l.serial)
	return err
}

func (l *listCall) items(in *incoming) source {
	return func(ctx context.Context, yield func(listItem) bool) {
		if l.parent == nil {
			jobs := in.backend.ListJobs(ctx, in.queueName, l.filter)
			jobs(func(j stream.Job, err error) bool { return yield(listItem{job: j, err: err}) })
			return
		}
		children := in.backend.ListChildren(ctx, in.queueName, *l.parent, "")
		children(func(c stream.ChildJob, err error) bool { return yield(listItem{child: c, err: err}) })
	}
}
