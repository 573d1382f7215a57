package ops

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"iter"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/callnote"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
	"github.com/runnelmq/runnel/stream"
)

// The operations on one job.
var (
	// ShowJob sends the job, and then its notes, its signals and its children, each in the order of their names.
	ShowJob = defineOnJobs("queues.show", ReadAll, showJob)
	// SignalJob stores a signal in a job, and wakes the job if it is suspended.
	SignalJob = defineOnJobs("queues.signal", Write, signalJob)
)

// ShowJobRequest names a job, and a part of each of its lists.
type ShowJobRequest struct {
	OneJob

	// Each list begins at this name.
	NotesFrom    Text `json:"notes_from,omitzero"`
	SignalsFrom  Text `json:"signals_from,omitzero"`
	ChildrenFrom Text `json:"children_from,omitzero"`
	// Limit is the length of each list at most; 0: no limit.
	Limit int `json:"limit,omitzero"`
}

// JobPart is a result of ShowJob. One of its fields is set.
type JobPart struct {
	Job    *JobDetails `json:"job,omitzero"`
	Note   *Note       `json:"note,omitzero"`
	Signal *Note       `json:"signal,omitzero"`
	Child  *Child      `json:"child,omitzero"`
}

// JobDetails is a job with the sums of its notes.
type JobDetails struct {
	Job
	Progress     []byte `json:"progress,omitzero"`
	Children     int64  `json:"children,omitzero"`
	OpenChildren int64  `json:"open_children,omitzero"`
}

// Note is a note or a signal of a job.
type Note struct {
	Name  Text   `json:"name"`
	Value []byte `json:"value"`
}

// Call returns the verb of package callnote with which a call has left the note, and the name that the program gave it. For any
// other note it returns "note" and the note's name.
func (n *Note) Call() (call string, name Text) {
	verb, rest := callnote.Split(string(n.Name))
	return cmp.Or(verb, "note"), Text(rest)
}

// Child is what a parent knows of one of its children.
type Child struct {
	Name      Text              `json:"name"`
	Topic     string            `json:"topic"`
	Partition int32             `json:"partition"`
	Offset    int64             `json:"offset"`
	Outcome   stream.JobOutcome `json:"outcome"`
	Result    []byte            `json:"result,omitzero"`
	Error     string            `json:"error,omitzero"`
}

func showJob(ctx context.Context, b backendClient, req ShowJobRequest, out Out[JobPart]) error {
	name := string(req.Group)
	info, err := b.PeekQueue(ctx, name)
	if err != nil {
		return err
	}
	job, err := req.find(ctx, b, &info)
	if err != nil {
		return err
	}
	details := &JobDetails{Job: jobOf(&job)}
	if !job.HasNotes {
		return out.Send(JobPart{Job: details})
	}

	at := placeOf(&job)
	if details.Children, details.OpenChildren, err = b.CountChildren(ctx, name, at); err != nil {
		return err
	}
	if details.Progress, _, err = b.note(ctx, name, at, jobtable.HandlerNote, callnote.Progress); err != nil {
		return err
	}
	if err := out.Send(JobPart{Job: details}); err != nil {
		return err
	}
	return req.sendLists(ctx, b, at, out)
}

// note returns one note or signal of a job.
func (b backendClient) note(ctx context.Context, queue string, at ledger.Place, kind jobtable.NoteKind, name string) ([]byte, bool, error) {
	for n, err := range b.ListNotes(ctx, queue, at, kind, name) {
		if err != nil || n.Name != name {
			return nil, false, err
		}
		return n.Value, true, nil
	}
	return nil, false, nil
}

func (req ShowJobRequest) sendLists(ctx context.Context, b backendClient, at ledger.Place, out Out[JobPart]) error {
	notes := b.ListNotes(ctx, string(req.Group), at, jobtable.HandlerNote, string(req.NotesFrom))
	err := sendList(notes, req.Limit, out, func(n client.Note) (_ JobPart, isWanted bool) {
		return JobPart{Note: &Note{Text(n.Name), n.Value}}, n.Name != callnote.Progress
	})
	if err != nil {
		return err
	}
	signals := b.ListNotes(ctx, string(req.Group), at, jobtable.SignalNote, string(req.SignalsFrom))
	err = sendList(signals, req.Limit, out, func(n client.Note) (_ JobPart, isWanted bool) {
		return JobPart{Signal: &Note{Text(n.Name), n.Value}}, true
	})
	if err != nil {
		return err
	}
	children := b.ListChildren(ctx, string(req.Group), at, string(req.ChildrenFrom))
	return sendList(children, req.Limit, out, func(c stream.ChildJob) (_ JobPart, isWanted bool) {
		return JobPart{Child: &Child{Text(c.Name), c.Topic, c.Partition, c.Offset, c.Outcome, c.Result, c.Error}}, true
	})
}

// sendList sends the wanted items up to a limit, of which 0 is none.
func sendList[Item any](
	items iter.Seq2[Item, error], limit int, out Out[JobPart], partOf func(Item) (_ JobPart, isWanted bool),
) error {
	sent := 0
	for item, err := range items {
		if err != nil {
			return err
		}
		part, isWanted := partOf(item)
		if !isWanted {
			continue
		}
		if err := out.Send(part); err != nil {
			return err
		}
		sent++
		if sent == limit {
			break
		}
	}
	return nil
}

// SignalRequest has the arguments of SignalJob.
type SignalRequest struct {
	Group Text   `json:"group"`
	ID    Text   `json:"id"`
	Name  Text   `json:"name"`
	Value []byte `json:"value"`
	// Raw allows a value that is not JSON for a job that has a kind.
	Raw bool `json:"raw,omitzero"`
}

// Signalled is the result of SignalJob.
type Signalled struct {
	Group Text `json:"group"`
	ID    Text `json:"job_id"`
	Name  Text `json:"name"`
	// IsRepeat says that the job had this signal before the call.
	IsRepeat bool `json:"repeat"`
}

func signalJob(ctx context.Context, b backendClient, req SignalRequest, out Out[Signalled]) error {
	jobs, err := JobRequest{Group: req.Group}.jobs(ctx, b)
	if err != nil {
		return err
	}
	job, err := jobs.Get(ctx, string(req.ID))
	if err != nil {
		return err
	}
	if job.State == stream.JobFinished {
		return fmt.Errorf("%w: the job %s is finished", stream.ErrUnknownJob, kafka.Printable(job.ID))
	}
	// No later signal replaces the first, so a value that job.Await cannot decode would fail every attempt.
	if found := jobOf(&job); found.Kind() != nil && !req.Raw && !json.Valid(req.Value) {
		return fmt.Errorf(`%w: a job with a kind reads its signals as JSON, such as true, "yes" or {}; `+
			"--raw sends the value as it is", stream.ErrInvalidRecord)
	}

	_, isRepeat, err := b.note(ctx, string(req.Group), placeOf(&job), jobtable.SignalNote, string(req.Name))
	if err != nil {
		return err
	}
	if err := jobs.Signal(ctx, job.ID, string(req.Name), req.Value); err != nil {
		return err
	}
	return out.Send(Signalled{req.Group, req.ID, req.Name, isRepeat})
}
