package keeper

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue"
	"github.com/runnelmq/runnel/internal/queue/lease"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/query"
	"github.com/runnelmq/runnel/stream"
)

// Feed brings the records of a cluster to a keeper that has no topics of its own. It is safe for concurrent use.
type Feed interface {
	// Follow begins to copy the topics of a configuration, and calls join, which makes them the queue's.
	Follow(ctx context.Context, config stream.QueueConfig, join func() error) error
	// CatchUp waits until the queue can see all records that were stored before the call. Reach waits until it can see the given
	// record. Errors: kafka.ErrTimeout if the copy makes no progress.
	CatchUp(ctx context.Context) error
	Reach(ctx context.Context, record ledger.Place) error
	// NoteArrivals tells the queue how far the logs reach, without waiting for their records. It gives up after a moment.
	NoteArrivals(ctx context.Context)
	// SetOffsets and RemoveTopics call the methods of queue.Queue with these names.
	SetOffsets(ctx context.Context, q *queue.Queue, starts []ledger.Place) error
	RemoveTopics(ctx context.Context, q *queue.Queue, topics []string) error
}

// NewFedServer is NewServer for an engine that is only the cache of a queue. slowed lets tests stretch the intervals at which
// an idle worker calls.
func NewFedServer(engine *stream.Engine, feed Feed, slowed func(time.Duration) time.Duration) *Server {
	s := NewServer(engine)
	s.feed = feed
	s.slowed = slowed
	return s
}

// briefCatchUp is how long a call waits for the feed if it can also answer without it. Figures are needed most during an outage.
const briefCatchUp = time.Second

// serve serves a call. If there is a feed, serve first has it copy the records that the call must see.
func (in *incoming) serve(ctx context.Context, request call) (err error) {
	if in.feed == nil {
		return request.serve(ctx, in)
	}
	switch r := request.(type) {
	case *openCall:
		return in.feed.Follow(ctx, r.config, func() error { return r.serve(ctx, in) })
	case *getCall, *pageCall, *countDeadCall, *signalCall, *notesCall, *findOpenCall, *sendCall, *repairCall, *timelineCall, *noteCall:
		err = in.feed.CatchUp(ctx)
	case *changeCall:
		if _, cancels := r.change.Order(); !cancels { // to cancel, the queue catches up by itself, once no job can escape it
			err = in.feed.CatchUp(ctx)
		}
	case *listCall:
		if r.serial == 0 {
			err = in.feed.CatchUp(ctx)
		}
	case *waitCall:
		if err = in.feed.CatchUp(ctx); errors.Is(err, kafka.ErrTimeout) {
			err = fmt.Errorf("%w: %v", ErrAway, err) // Wait outlasts any outage
		}
	case *ackCall:
		in.noteArrivalsBeforeAcks(ctx, r.reports...)
	case *finishCall:
		in.noteArrivalsBeforeAcks(ctx, lease.Report{ID: r.lease})
	case *jobOfCall:
		err = in.feed.Reach(ctx, r.record)
	case *describeCall, *explainCall, *paceCall, *busiestKeysCall:
		brief, cancel := context.WithTimeout(ctx, query.TimeToCatchUp(ctx, briefCatchUp))
		defer cancel()
		in.lagging = in.feed.CatchUp(brief)
	}
	if err != nil {
		return err
	}
	return request.serve(ctx, in)
}

// noteArrivalsBeforeAcks tells the queue which records have arrived in the cluster, if one of the acknowledgements may end a job that has
// an id, and so free the id. Call it before applying the acknowledgements.
func (in *incoming) noteArrivalsBeforeAcks(ctx context.Context, reports ...lease.Report) {
	q, err := in.queue()
	if err != nil {
		return // the call gets the same error
	}
	for _, r := range reports {
		if r.Type != lease.Accept && r.Type != lease.Release && r.Type != lease.Reject {
			continue
		}
		if l, _, _ := q.FindLease(r.ID); l != nil && l.JobID() != "" {
			in.feed.NoteArrivals(ctx)
			return
		}
	}
}

// awaitReplacements waits for the feed to catch up, if the records of a Finish include one with the job's own id. Call it before
// the Finish. If the queue had not yet seen a record that has replaced the job, the job's own record would replace that record in
// turn. An error is ignored: as in an engine, a partition that cannot be read does not end the chain of jobs.
func (in *incoming) awaitReplacements(ctx context.Context, id string, next []stream.Record) {
	if in.feed == nil || id == "" {
		return
	}
	for _, r := range next {
		for _, h := range r.Headers {
			if h.Key == kafka.HeaderJobID && string(h.Value) == id {
				_ = in.feed.CatchUp(ctx)
				return
			}
		}
	}
}

// SetQueueOffsets moves a queue on Kafka to the given offsets, as stream.Admin.SetOffsets does.
func (c *Client) SetQueueOffsets(ctx context.Context, name string, offsets stream.Offsets) error {
	var request offsetsCall
	for tp, at := range offsets {
		request.starts = append(request.starts, ledger.Place{TopicPartition: tp, Offset: at.Offset})
	}
	return c.write(ctx, name, &request, c.unlessSent)
}

// RemoveQueueTopics removes topics from a queue on Kafka, with all their jobs.
func (c *Client) RemoveQueueTopics(ctx context.Context, name string, topics []string) error {
	return c.write(ctx, name, &offsetsCall{removed: topics}, c.isBrief)
}

// offsetsCall sets offsets, or else removes topics. A Runnel server does not need it, since it serves Kafka's requests for both.
type offsetsCall struct {
	starts  []ledger.Place
	removed []string
	noResults
}

func (o *offsetsCall) arguments(c *codec) {
	list(c, &o.starts, func(c *codec, start *ledger.Place) {
		c.place(start)
		c.require(start.Offset >= 0)
	})
	list(c, &o.removed, (*codec).text)
}

func (o *offsetsCall) serve(ctx context.Context, in *incoming) error {
	q, err := in.queue()
	switch {
	case err != nil:
		return err
	case in.feed == nil:
		return kafka.ErrUnsupported
	case len(o.starts) > 0:
		return in.feed.SetOffsets(ctx, q, o.starts)
	}
	return in.feed.RemoveTopics(ctx, q, o.removed)
}
