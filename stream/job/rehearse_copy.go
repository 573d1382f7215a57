package job

import (
	"bytes"
	"context"
	"maps"
	"math"
	"slices"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/callnote"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/stream"
)

// jobCopy is what a job remembered at one moment. It implements backend.Attempt, and refuses all changes.
type jobCopy struct {
	notes    map[string][]byte
	children map[string]stream.ChildJob
	now      func() time.Time

	isFinished atomic.Bool // the handler has called Finish or Continue
}

func (j *jobCopy) read(ctx context.Context, jobs *stream.Jobs, job stream.Job) (err error) {
	if j.notes, err = internals.NotesOf(ctx, jobs, job); err != nil {
		return err
	}
	for name := range j.notes {
		if verb, _ := callnote.Split(name); verb == callnote.All {
			return j.readChildren(ctx, jobs, job)
		}
	}
	return nil
}

func (j *jobCopy) readChildren(ctx context.Context, jobs *stream.Jobs, job stream.Job) error {
	j.children = map[string]stream.ChildJob{}
	for child, err := range internals.ChildrenOf(ctx, jobs, job) {
		if err != nil {
			return err
		}
		j.children[child.Name] = child
	}
	return nil
}

func (j *jobCopy) Finish(context.Context, []byte, []stream.Record) error {
	j.isFinished.Store(true)
	return errRehearsed
}

func (j *jobCopy) Continue(ctx context.Context, _ jobtable.Round) error {
	return j.Finish(ctx, nil, nil)
}

func (j *jobCopy) Save(context.Context, client.Note, []stream.Record) error { return errRehearsed }

func (j *jobCopy) Saved(name string) ([]byte, bool, error) {
	value, ok := j.notes[name]
	return bytes.Clone(value), ok, nil
}

func (j *jobCopy) Recall(string) (m client.Memory, _ error) {
	m.Reached = math.MaxInt64        // all of it is a replay
	m.Waivers = kafka.WaivesNewSteps // the rehearsal looks for those itself
	for _, name := range slices.Sorted(maps.Keys(j.notes)) {
		m.Notes = append(m.Notes, client.SavedNote{Name: name, Value: client.NonNil(j.notes[name])})
	}
	return m, nil
}

func (j *jobCopy) PeekSignal(string) (client.Arrival, error) { return client.Arrival{}, errRehearsed }

func (j *jobCopy) PeekMessage(string) (client.Arrival, error) { return client.Arrival{}, errRehearsed }

func (j *jobCopy) Children(names []string) (children []stream.ChildJob, _ error) {
	for _, name := range names {
		children = append(children, j.children[name])
	}
	return children, nil
}

func (j *jobCopy) BeginStep(client.RunningStep) {}

func (j *jobCopy) Now() (earliest, latest time.Time) { return j.now(), j.now() }
