package storedflows

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

// PagesQueue is the name of the queue of FillPages.
const PagesQueue = "pages"

const (
	// pageJobs is the least number of changes from which a checkpoint forms pages. The queue has so many finished jobs, then the
	// workflow, and then so many jobs that wait.
	pageJobs      = 32
	youngFlow     = "young"
	youngStep     = "the value of a young step"
	pageRetention = 365 * 24 * time.Hour
)

var paged = job.Kind[string]{Name: "paged"}

func pagedID(offset int) string {
	if offset == pageJobs {
		return youngFlow
	}
	return fmt.Sprint("job ", offset)
}

// openPages opens the queue of FillPages. It stays open, since its end may bring a checkpoint.
func openPages(t *testing.T, c stream.Client, isFilling bool) *program {
	config := job.Config{Name: PagesQueue, Workers: 1, Logger: slog.New(slog.DiscardHandler)}
	config.Queue = stream.QueueConfig{DedupWindow: pageRetention, KeepFinished: pageRetention}
	p := &program{T: t, flows: kit.Must(job.Open(t.Context(), c, config))(t), isFilling: isFilling}
	paged.Handle(p.flows, p.handlePaged)
	go p.flows.Run(t.Context())
	time.Sleep(5 * time.Second) // on Kafka, the election has then seen that it runs jobs
	return p
}

func (p *program) handlePaged(ctx context.Context, j *job.Job[string]) error {
	if j.Args == youngFlow {
		return p.runYoungFlow(ctx, j)
	}
	time.Sleep(10 * time.Millisecond) // jobs that end together would share an entry of the history
	if j.Args == pagedID(0) {         // the first note makes the queue raise the format
		if _, err := job.Try(ctx, "first note", job.Retry{}, func(context.Context) (int, error) { return 0, nil }); err != nil {
			return err
		}
	}
	if j.Args == pagedID(pageJobs-1) {
		// The notes of a finished job make the queue write a checkpoint once it is idle.
		pause := func(ctx context.Context) (int, error) { return 0, p.flows.Jobs().Pause(ctx) }
		if _, err := job.Try(ctx, "pause", job.Retry{}, pause); err != nil {
			return err
		}
	}
	_ = p.haveEffect(j.Args) // it never fails
	return j.Finish(ctx, j.Args)
}

func (p *program) runYoungFlow(ctx context.Context, j *job.Job[string]) error {
	var values []string
	for _, name := range []string{"first", "second"} {
		value, err := job.Try(ctx, name, job.Retry{}, func(context.Context) (string, error) { return youngStep, p.haveEffect(name) })
		if err != nil {
			return err
		}
		values = append(values, value)
	}
	if p.isFilling {
		if err := p.flows.Jobs().Pause(ctx); err != nil {
			return err
		}
	}
	if _, err := job.Await[string](ctx, "go", 0); err != nil {
		return err
	}
	return j.Finish(ctx, values)
}

func pagedIDs(from, to int) (ids []string) {
	for offset := from; offset < to; offset++ {
		ids = append(ids, pagedID(offset))
	}
	return ids
}

// FillPages leaves a paused queue with a backlog, remembered ids and a history, all in pages. The queue stays open until c is closed.
func FillPages(t *testing.T, c stream.Client) {
	p := openPages(t, c, true)
	kit.Check(t, p.flows.Jobs().Pause(t.Context()))
	for _, id := range pagedIDs(0, 2*pageJobs+1) {
		kit.Must(paged.Enqueue(t.Context(), p.flows, id, stream.JobID(id)))(t)
	}
	kit.Check(t, p.flows.Jobs().Resume(t.Context()))
	p.wantEffects(pagedIDs(0, pageJobs)...)
	kit.Advance(5 * time.Second)
}

// FillYoungNotes continues FillPages with another client. It runs a workflow up to a signal, and leaves the queue open. The steps are
// only in deltas until the engine or the keeper closes.
func FillYoungNotes(t *testing.T, c stream.Client) {
	p := openPages(t, c, true)
	kit.Check(t, p.flows.Jobs().Resume(t.Context()))
	p.wantEffects("first", "second")
	p.awaitJob(youngFlow, stream.JobScheduled, "await go waiting")
	kit.Advance(5 * time.Second)
}

// CheckPages runs what FillPages and FillYoungNotes have left. All three need virtual time.
func CheckPages(t *testing.T, c stream.Client) {
	p := openPages(t, c, false)
	ctx, jobs := t.Context(), p.flows.Jobs()
	for _, id := range pagedIDs(0, 2*pageJobs+1) {
		kit.Eq(t, id+" is a duplicate", kit.Must(paged.Enqueue(ctx, p.flows, id, stream.JobID(id)))(t).Duplicate, true)
	}
	kit.Check(t, jobs.Resume(ctx))
	p.wantEffects(pagedIDs(pageJobs+1, 2*pageJobs+1)...)

	kit.Check(t, job.Signal(ctx, p.flows, youngFlow, "go", ""))
	p.awaitJob(youngFlow, stream.JobFinished, "")
	kit.Eq(t, "values of the steps", kit.Must(job.ResultOf[[]string](ctx, p.flows, youngFlow))(t), []string{youngStep, youngStep})
	p.wantEffects()

	for _, id := range pagedIDs(0, 2*pageJobs+1) {
		WantFinished(t, jobs, id)
	}
	kit.Check(t, p.flows.Close(ctx))
}

// WantFinished checks that the history has an accepted job, both by its id and by its offset.
func WantFinished(t *testing.T, jobs *stream.Jobs, id string) {
	t.Helper()
	byID, err := jobs.Get(t.Context(), id)
	if err != nil || byID.Outcome != stream.JobAccepted {
		t.Fatalf("%s has the outcome %v: %v", id, byID.Outcome, err)
	}
	filter := stream.JobFilter{
		States: []stream.JobState{stream.JobFinished}, Topic: byID.Topic, Partition: &byID.Partition, Offset: &byID.Offset,
	}
	var found []string
	for listed, err := range jobs.List(t.Context(), filter) {
		kit.Check(t, err)
		found = append(found, listed.ID)
	}
	kit.Eq(t, fmt.Sprint("finished jobs at offset ", byID.Offset), found, []string{id})
}

// Indexes of a job table, with the numbers of docs/dev/format.md.
const (
	IndexOfJobs    byte = 0x09
	IndexOfIDs     byte = 0x0b
	IndexOfFresh   byte = 0x0d
	IndexOfHistory byte = 0x19
)

// tableKey returns what follows the queue's name in a key of its job tables. It returns "" for any other key of the store.
func tableKey(key, queue string) string {
	const space, nameAt = 0x0b, 1 + 16 + 4 // the name follows a topic id and a partition
	name := string([]byte{byte(len(queue))}) + queue
	if key[0] != space || len(key) <= nameAt+len(name) || key[nameAt:nameAt+len(name)] != name {
		return ""
	}
	return key[nameAt+len(name):]
}

// CountPages returns the number of pages in each index of a queue that has some. store is the contents of a metadata store.
func CountPages(store map[string][]byte, queue string) map[byte]int {
	const pageKeyLength = 1 + 16 + 1
	pages := map[byte]int{}
	for key := range store {
		if rest := tableKey(key, queue); len(rest) == pageKeyLength && rest[0] <= IndexOfHistory && rest[pageKeyLength-1] == 0 {
			pages[rest[0]]++
		}
	}
	return pages
}

// WantForms checks that the contents of a metadata store have the pages of FillPages, and the steps of FillYoungNotes. The steps must be
// only in deltas after a crash, and only in notes otherwise.
func WantForms(t *testing.T, store map[string][]byte, hasCrashed bool) {
	t.Helper()
	indexes := slices.Sorted(maps.Keys(CountPages(store, PagesQueue)))
	kit.Eq(t, "indexes with pages", indexes, []byte{IndexOfJobs, IndexOfIDs, IndexOfFresh, IndexOfHistory})

	var kinds []byte
	for key, value := range store {
		if rest := tableKey(key, PagesQueue); rest != "" && bytes.Contains(value, []byte(youngStep)) {
			kinds = append(kinds, rest[0])
		}
	}
	want := "n"
	if hasCrashed {
		want = "y"
	}
	kit.Eq(t, "kinds of the keys that have the steps", string(slices.Compact(kinds)), want)
}
