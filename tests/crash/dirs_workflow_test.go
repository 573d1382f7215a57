package crash

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/livedir"
	"github.com/runnelmq/runnel/stream"
)

// oldWorkflows names the directory of a killed engine, whose queue has notes, children and a history. Its first archive
// has the number firstWithWorkflows.
const (
	oldWorkflows       = "workflows"
	firstWithWorkflows = 8
)

var oldWorkflowConfig = stream.QueueConfig{Group: oldTasks, Topics: []string{oldTasks}, KeepFinished: oldDelay}

// makeOldWorkflowDir creates the directory oldWorkflows at dir.
func makeOldWorkflowDir(t *testing.T, dir string) {
	ctx, live := hangContext(t), t.TempDir()
	eng := openAt(t, live, stream.Options{MinFree: -1})
	createTopic(t, eng, oldTasks, stream.TopicConfig{})
	later := stream.NotBefore(time.Now().Add(oldDelay))
	produceOldJobs(t, eng,
		oldJob(0, "", "doc", later), oldJob(0, "", "doc", later, stream.Replace(time.Hour)), oldJob(0, "", "parent"),
	)

	q := kit.Must(eng.NewQueue(ctx, oldWorkflowConfig))(t)
	running, stop := context.WithCancel(ctx)
	err := q.Run(running, func(ctx context.Context, d *stream.Delivery) error {
		if d.ID != "parent" {
			defer stop()
			return d.Finish(ctx, []byte("size"))
		}
		children := []stream.Record{*oldJob(0, "", "", stream.Child("done")), *oldJob(0, "", "open", stream.Child("open"), later)}
		kit.Check(t, errors.Join(eng.Jobs(oldTasks).Signal(ctx, "doc", "go", []byte("yes")), d.Save(ctx, "step", []byte("1"), children...)))
		return stream.Suspend(time.Time{})
	})
	kit.Eq(t, "end of Run", err, context.Canceled)
	kit.Check(t, errors.Join(livedir.Copy(dir, live), eng.Close()))
}

// openOldWorkflows checks the directory oldWorkflows, and runs its jobs.
func openOldWorkflows(t *testing.T, dir string) {
	ctx := hangContext(t)
	for _, o := range []stream.Options{{ReadOnly: true}, {MinFree: -1}} {
		eng := openAt(t, dir, o)
		jobs := eng.Jobs(oldTasks)
		var history []string
		for job, err := range jobs.List(ctx, stream.JobFilter{States: []stream.JobState{stream.JobFinished}}) {
			kit.Check(t, err)
			history = append(history, fmt.Sprintf("%d %v %s", job.Offset, job.Outcome, job.Result))
		}
		kit.Eq(t, "F15: history", history, []string{"3 accepted size", "0 replaced "})
		kit.Eq(t, "F15: signals", fmt.Sprintf("%s", kit.Must(jobs.Notes(ctx, "doc"))(t)), "map[signal:go:yes]")
		kit.Eq(t, "F15: notes", fmt.Sprintf("%s", kit.Must(jobs.Notes(ctx, "parent"))(t)), "map[step:1]")
		kit.Eq(t, "F15: suspended", kit.Must(jobs.Get(ctx, "parent"))(t).Suspended, true)
		kit.Check(t, eng.Close())
	}

	eng := openAt(t, dir, stream.Options{MinFree: -1})
	defer func() { kit.Check(t, eng.Close()) }()
	q := kit.Must(eng.NewQueue(ctx, oldWorkflowConfig))(t)
	kit.Must(eng.Jobs(oldTasks).Cancel(ctx, stream.JobFilter{ID: "open"}))(t)
	parent := kit.Must(q.Receive(ctx, 1))(t)[0]
	for name, want := range map[string]stream.JobOutcome{"done": stream.JobAccepted, "open": stream.JobCancelled} {
		child, _, err := parent.Child(name)
		kit.Check(t, err)
		kit.Eq(t, "F15: outcome of "+name, child.Outcome, want)
	}
}
