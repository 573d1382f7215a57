package job

import (
	"context"
	"slices"
	"strconv"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/queue/callnote"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/stream"
)

// probe is the watcher of streamtest.WithStepFaults.
type probe struct {
	client.AttemptProbe
	job stream.Job // as it was delivered
}

func (q *Queue) newProbe(kind string, d *stream.Delivery) probe {
	job := client.ProbedJob{
		Queue: q.config.Group, Kind: kind, ID: d.ID, Token: d.Token(),
		Topic: d.Topic, Partition: d.Partition, Offset: d.Offset,
	}
	return probe{q.probe.Watch(job), stream.Job{Record: d.Record, ID: d.ID, Attempts: d.Attempt, State: stream.JobInWork, HasNotes: true}}
}

func (p probe) begin(error) bool { return true }

func (p probe) end(err error) { p.End(err) }

func (p probe) enter(c *call) error {
	repairs := c.past.memory.RevivedAt
	for _, n := range c.past.memory.Notes {
		if verb, _ := callnote.Split(n.Name); verb == callnote.Rewound {
			rewinds, _ := strconv.ParseInt(string(n.Value), 10, 64)
			repairs += rewinds
		}
	}
	p.Enter(c.note, c.isInOrder(), repairs)
	return nil
}

func (p probe) runStep(c *call, fn func() error) error { return p.RunStep(c.note, fn) }

func (p probe) leave(c *call, err error) error {
	if !c.hasSaved || c.isInStep {
		return err
	}
	record := func() client.Replay {
		r, err := c.queue.prepareRehearsal(context.WithoutCancel(c.ctx), p.job)
		if err != nil {
			return nil
		}
		return func() ([]string, bool) {
			c.queue.rehearse(r)
			return r.mu.inOrder, r.hasSucceeded
		}
	}
	if p.Leave(c.note, record) && c.decision() == nil {
		return c.wait(pause{until: c.now(), keepsSlot: true})
	}
	return err
}

// beforeFinish tells the probe if one of the records begins a next round of the job.
func (p probe) beforeFinish(ctx context.Context, q *Queue, next []stream.Record) {
	isNextRound := func(r stream.Record) bool {
		return p.job.ID != "" && string(lastHeader(r.Headers, stream.HeaderJobID)) == p.job.ID
	}
	if slices.ContainsFunc(next, isNextRound) {
		p.BeginNextRound(func() []string { return p.finalUndos(ctx, q) })
	}
}

// finalUndos returns the names of the undos that end with the job's success. A child has none, since it hands them to its parent.
func (p probe) finalUndos(ctx context.Context, q *Queue) (undos []string) {
	for e := range q.jobs.Timeline(ctx, p.job) { // it fails only at a crash
		switch {
		case e.Kind == jobtable.EventParent && e.Name != "":
			return nil
		case e.Kind == jobtable.EventUndoJob:
			undos = append(undos, e.Name)
		}
	}
	return undos
}
