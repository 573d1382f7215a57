package keeper

import (
	"cmp"
	"context"
	"iter"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/stream"
)

// The calls in this file are methods of backend.Backend. The Admin of a cluster embeds the Client, and adds the few that it lacks.

// GetJob asks the keeper for the job with an id.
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
	g.job, err = in.backend.GetJob(ctx, in.queueName, g.id)
	return err
}

// maxPageJobs limits the jobs of a pageCall, each of which may have a large record.
const maxPageJobs = 16

// PageJobs returns up to limit jobs of one state, and where the next page begins.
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
	timed
	state stream.JobState
	from  string
	limit int

	jobs []stream.Job
	next string
}

func (p *pageCall) arguments(c *codec) {
	p.timed.arguments(c)
	number(c, &p.state)
	c.text(&p.from)
	number(c, &p.limit)
}

func (p *pageCall) results(c *codec) {
	list(c, &p.jobs, (*codec).job)
	c.text(&p.next)
}

func (p *pageCall) serve(ctx context.Context, in *incoming) (err error) {
	p.jobs, p.next, err = in.backend.PageJobs(ctx, in.queueName, p.state, p.from, min(p.limit, maxPageJobs))
	return err
}

// CountDeadJobs counts the dead jobs by their errors, from a sample if there are more than limit.
func (c *Client) CountDeadJobs(ctx context.Context, queue string, limit int) ([]backend.DeadCount, error) {
	count := countDeadCall{limit: limit}
	err := c.read(ctx, queue, &count)
	return count.counts, err
}

type countDeadCall struct {
	timed
	limit int

	counts []backend.DeadCount
}

func (d *countDeadCall) arguments(c *codec) {
	d.timed.arguments(c)
	number(c, &d.limit)
}

func (d *countDeadCall) results(c *codec) {
	list(c, &d.counts, func(c *codec, count *backend.DeadCount) {
		c.text(&count.ErrorKind)
		number(c, &count.Jobs)
	})
}

func (d *countDeadCall) serve(ctx context.Context, in *incoming) (err error) {
	d.counts, err = in.backend.CountDeadJobs(ctx, in.queueName, d.limit)
	return err
}

// ChangeJobs implements backend.Backend. A call without a reply is not retried, because the retry could select other jobs.
func (c *Client) ChangeJobs(
	ctx context.Context, queue string, change backend.Change, f stream.JobFilter, at time.Time,
) (int, error) {
	request := changeCall{change: change, filter: f, at: at}
	err := c.write(ctx, queue, &request, func(s stall) bool { return request.changed == 0 && c.unlessSent(s) })
	return request.changed, err
}

type changeCall struct {
	change backend.Change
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
	if h.change < backend.Cancel || h.change > backend.Erase {
		return errMalformed
	}
	h.changed, err = in.backend.ChangeJobs(ctx, in.queueName, h.change, h.filter, h.at)
	return err
}

// PauseJobs keeps the queue from starting jobs, or lets it start them again.
func (c *Client) PauseJobs(ctx context.Context, queue string, paused bool) error {
	return c.write(ctx, queue, &pauseCall{paused: paused}, c.isBrief)
}

type pauseCall struct {
	paused bool
	noResults
}

func (p *pauseCall) arguments(c *codec) { c.flag(&p.paused) }

func (p *pauseCall) serve(ctx context.Context, in *incoming) error {
	return in.backend.PauseJobs(ctx, in.queueName, p.paused)
}

// SignalJob stores a signal in the job with an id. A call without a reply is not retried, because the retry could reach the next job
// with this id.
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
	return in.backend.SignalJob(ctx, in.queueName, s.id, s.name, s.value)
}

// JobNotes returns the notes of the job with an id or, if at is set, of the job at that place.
func (c *Client) JobNotes(ctx context.Context, queue, id string, at *ledger.Place) (map[string][]byte, error) {
	request := notesCall{id: id, at: at}
	if err := c.read(ctx, queue, &request); err != nil {
		return nil, err
	}
	notes := make(map[string][]byte, len(request.notes))
	for _, note := range request.notes {
		notes[note.Key] = note.Value
	}
	return notes, nil
}

// ListNotes implements backend.Backend. The keeper sends all notes of the job.
func (c *Client) ListNotes(
	ctx context.Context, queue string, at ledger.Place, kind jobtable.NoteKind, first string,
) iter.Seq2[client.Note, error] {
	return func(yield func(client.Note, error) bool) {
		notes, err := c.JobNotes(ctx, queue, "", &at)
		if err != nil {
			yield(client.Note{}, err)
		}
		for _, key := range slices.Sorted(maps.Keys(notes)) {
			name, isSignal := strings.CutPrefix(key, kafka.SignalPrefix)
			if isSignal == (kind == jobtable.SignalNote) && name >= first && !yield(client.Note{Name: name, Value: notes[key]}, nil) {
				return
			}
		}
	}
}

type notesCall struct {
	id string
	at *ledger.Place

	notes []stream.Header
}

func (n *notesCall) arguments(c *codec) {
	c.text(&n.id)
	optional(c, &n.at, (*codec).place)
}

func (n *notesCall) results(c *codec) { list(c, &n.notes, (*codec).header) }

func (n *notesCall) serve(ctx context.Context, in *incoming) error {
	notes, err := in.backend.JobNotes(ctx, in.queueName, n.id, n.at)
	for name, value := range notes {
		n.notes = append(n.notes, stream.Header{Key: name, Value: value})
	}
	return err
}

// FindOpenJobAt implements backend.Finder for one keeper. Where each queue has its own keeper, it asks the keeper of the queue keeperOf.
func (c *Client) FindOpenJobAt(ctx context.Context, keeperOf, topic, id string) (queue, state string, err error) {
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
	f.queue, f.state, err = in.backend.FindOpenJob(ctx, f.topic, f.id)
	return err
}
