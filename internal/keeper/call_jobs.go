package keeper

import (
	"cmp"
	"context"
	"time"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/queue"
	"github.com/runnelmq/runnel/stream"
)

// The calls in this file are the methods of stream.Jobs, which finds the client's methods through an Admin that embeds them.

// jobArguments names a job by its id, its place, or both.
type jobArguments struct {
	id string
	at *queue.Place
}

func (j *jobArguments) arguments(c *codec) {
	c.text(&j.id)
	optional(c, &j.at, (*codec).place)
}

func jobAt(at *queue.Place) stream.Job {
	return stream.Job{Record: stream.Record{Topic: at.Topic, Partition: at.Partition, Offset: at.Offset}}
}

// GetJob is stream.Jobs.Get.
func (c *Client) GetJob(ctx context.Context, queue, id string) (stream.Job, error) {
	get := getCall{id: id}
	err := c.read(ctx, queue, &get)
	return get.job, err
}

type getCall struct {
	id string

	job stream.Job
}

func (g *getCall) arguments(c *codec) { c.text(&g.id) }
func (g *getCall) results(c *codec)   { c.job(&g.job) }

func (g *getCall) serve(ctx context.Context, in *incoming) (err error) {
	g.job, err = in.jobs().Get(ctx, g.id)
	return err
}

// maxPageJobs limits the jobs of a pageCall, each of which may have a large record.
const maxPageJobs = 16

// PageJobs is stream.Jobs.Page.
func (c *Client) PageJobs(
	ctx context.Context, queue string, state stream.JobState, from string, limit int,
) (jobs []stream.Job, next string, err error) {
	for {
		page := pageCall{state: state, from: from, limit: min(limit-len(jobs), maxPageJobs)}
		err = cmp.Or(err, c.read(ctx, queue, &page))
		jobs = append(jobs, page.jobs...)
		from = page.next
		if from == "" || len(jobs) >= limit {
			return jobs, from, err
		}
	}
}

type pageCall struct {
	state stream.JobState
	from  string
	limit int

	jobs []stream.Job
	next string
}

func (p *pageCall) arguments(c *codec) {
	number(c, &p.state)
	c.text(&p.from)
	number(c, &p.limit)
}

func (p *pageCall) results(c *codec) {
	list(c, &p.jobs, (*codec).job)
	c.text(&p.next)
}

func (p *pageCall) serve(ctx context.Context, in *incoming) (err error) {
	p.jobs, p.next, err = in.jobs().Page(ctx, p.state, p.from, min(p.limit, maxPageJobs))
	return err
}

// CountDeadJobs is stream.Jobs.CountDead.
func (c *Client) CountDeadJobs(ctx context.Context, queue string, limit int) ([]stream.DeadCount, error) {
	count := countDeadCall{limit: limit}
	err := c.read(ctx, queue, &count)
	return count.counts, err
}

type countDeadCall struct {
	limit int

	counts []stream.DeadCount
}

func (d *countDeadCall) arguments(c *codec) { number(c, &d.limit) }

func (d *countDeadCall) results(c *codec) {
	list(c, &d.counts, func(c *codec, count *stream.DeadCount) {
		c.text(&count.ErrorKind)
		number(c, &count.Jobs)
	})
}

func (d *countDeadCall) serve(ctx context.Context, in *incoming) (err error) {
	d.counts, err = in.jobs().CountDead(ctx, d.limit)
	return err
}

// ChangeJobs is stream.Jobs.Cancel, RunNow or Reschedule. A second copy could select other jobs, so a call without a reply
// is not repeated.
func (c *Client) ChangeJobs(
	ctx context.Context, queue string, change client.JobChange, f stream.JobFilter, at time.Time,
) (int, error) {
	request := changeCall{change: change, filter: f, at: at}
	err := c.write(ctx, queue, &request, func(s stall) bool { return request.changed == 0 && c.unlessSent(s) })
	return request.changed, err
}

type changeCall struct {
	change client.JobChange
	filter stream.JobFilter
	at     time.Time

	changed int
}

func (h *changeCall) arguments(c *codec) {
	number(c, &h.change)
	c.filter(&h.filter)
	c.time(&h.at)
}

func (h *changeCall) results(c *codec) { number(c, &h.changed) }

func (h *changeCall) serve(ctx context.Context, in *incoming) (err error) {
	switch h.change {
	case client.Cancel:
		h.changed, err = in.jobs().Cancel(ctx, h.filter)
	case client.RunNow:
		h.changed, err = in.jobs().RunNow(ctx, h.filter)
	case client.Reschedule:
		h.changed, err = in.jobs().Reschedule(ctx, h.filter, h.at)
	default:
		err = errMalformed
	}
	return err
}

// PauseJobs is stream.Jobs.Pause or Resume.
func (c *Client) PauseJobs(ctx context.Context, queue string, paused bool) error {
	return c.write(ctx, queue, &pauseCall{paused: paused}, c.isBrief)
}

type pauseCall struct {
	paused bool
	noResults
}

func (p *pauseCall) arguments(c *codec) { c.flag(&p.paused) }

func (p *pauseCall) serve(ctx context.Context, in *incoming) error {
	if p.paused {
		return in.jobs().Pause(ctx)
	}
	return in.jobs().Resume(ctx)
}

// SignalJob is stream.Jobs.Signal. A second copy could reach the next job with this id.
func (c *Client) SignalJob(ctx context.Context, queue, id, name string, value []byte) error {
	return c.write(ctx, queue, &signalCall{id: id, name: name, value: value}, c.unlessSent)
}

type signalCall struct {
	id, name string
	value    []byte
	noResults
}

func (s *signalCall) arguments(c *codec) {
	c.text(&s.id)
	c.text(&s.name)
	c.bytes(&s.value)
}

func (s *signalCall) serve(ctx context.Context, in *incoming) error {
	return in.jobs().Signal(ctx, s.id, s.name, s.value)
}

// JobNotes is stream.Jobs.Notes, or with a place NotesOf.
func (c *Client) JobNotes(ctx context.Context, queue, id string, at *queue.Place) (map[string][]byte, error) {
	request := notesCall{jobArguments: jobArguments{id, at}}
	if err := c.read(ctx, queue, &request); err != nil {
		return nil, err
	}
	notes := make(map[string][]byte, len(request.notes))
	for _, note := range request.notes {
		notes[note.Key] = note.Value
	}
	return notes, nil
}

type notesCall struct {
	jobArguments

	notes []stream.Header
}

func (n *notesCall) results(c *codec) { list(c, &n.notes, (*codec).header) }

func (n *notesCall) serve(ctx context.Context, in *incoming) (err error) {
	var notes map[string][]byte
	if n.at == nil {
		notes, err = in.jobs().Notes(ctx, n.id)
	} else {
		notes, err = in.jobs().NotesOf(ctx, jobAt(n.at))
	}
	for name, value := range notes {
		n.notes = append(n.notes, stream.Header{Key: name, Value: value})
	}
	return err
}

// FindOpenJob is client.JobFinder.FindOpen. Where each queue has its own keeper, it asks that of the queue keeperOf.
func (c *Client) FindOpenJob(ctx context.Context, keeperOf, topic, id string) (queue, state string, err error) {
	find := findOpenCall{topic: topic, id: id}
	err = c.read(ctx, keeperOf, &find)
	return find.queue, find.state, err
}

type findOpenCall struct {
	topic, id string

	queue, state string
}

func (f *findOpenCall) arguments(c *codec) {
	c.text(&f.topic)
	c.text(&f.id)
}

func (f *findOpenCall) results(c *codec) {
	c.text(&f.queue)
	c.text(&f.state)
}

func (f *findOpenCall) serve(ctx context.Context, in *incoming) (err error) {
	f.queue, f.state, err = internals.FindOpenJob(ctx, in.engine, f.topic, f.id)
	return err
}
