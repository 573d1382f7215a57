package elected_test

import (
	"bytes"
	"compress/gzip"
	"context"
	"flag"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/queue/notes"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/storedflows"
	"github.com/runnelmq/runnel/internal/workers/elected"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/cluster"
)

var newSample = flag.String("newsample", "", "add testdata/NAME.gz, a cluster with a queue as this version leaves it")

var sampleConfig = stream.QueueConfig{DedupWindow: time.Hour, KeepFinished: time.Hour}

// writeSample leaves the workflows of package storedflows. In the queue "q" it leaves a rewrite, decisions, and a keeper that was killed
// with a job in work. Only the state topic has the records of that queue.
func writeSample(r *rig) {
	flows := r.connect()
	storedflows.Fill(r.T, flows.Client)
	storedflows.FillSagas(r.T, flows.Client)
	r.ok(flows.Close())

	addPages(r)
	addHiddenQueue(r)
	r.tuning.RewriteBytes = 1
	in := r.open(sampleConfig)
	r.produce(job("later", nextYear()), job("done"), job("dead"))
	taken := in.receive("done#1 dead#1")
	r.ok(taken[0].Finish(r.ctx, []byte("result")))
	r.ok(in.queue.Reject(r.ctx, nil, taken[1]))
	r.ok(in.Close())

	r.tuning.RewriteBytes = 0
	in = r.open(sampleConfig)
	addSuccession(in)
	r.produce(job("parent"))
	r.ok(in.receive("parent#1")[0].Save(r.ctx, "step", []byte("note"), job("child", stream.Child("c"))))
	time.Sleep(time.Second)
	in.kill()
	r.cut("jobs")
	r.ok(r.kafka.Close())

	var image bytes.Buffer
	packed := gzip.NewWriter(&image)
	r.ok(r.disk.Cut(vfs.Cut{}).Dump(packed))
	r.ok(packed.Close())
	r.ok(os.WriteFile(filepath.Join("testdata", *newSample+".gz"), image.Bytes(), 0o644))
}

var largeStep = client.Note{Name: "step", Value: make([]byte, notes.MaxStepValue), Position: 3}

// addSuccession adds what the sample v1 lacks: a decision with a next round, the facts of a signal, a large step with the
// longer totals, and a superseded job.
func addSuccession(in *instance) {
	r := in.rig
	r.produce(job("round"))
	r.ok(in.receive("round#1")[0].Finish(r.ctx, nil, job("round")))
	second := in.receive("round#1")[0]
	r.ok(in.jobs.Signal(r.ctx, "round", "go", []byte("yes")))
	r.ok(internals.SaveNote(r.ctx, second, largeStep, nil))
	r.ok(in.queue.Reject(r.ctx, nil, second))
	r.produce(job("dead", stream.Replace(0), nextYear()))
	kit.Must(in.jobs.Cancel(r.ctx, stream.JobFilter{ID: "dead", States: []stream.JobState{stream.JobScheduled}}))(r)
}

func checkSuccession(in *instance) {
	r := in.rig
	kit.Must(in.jobs.RunNow(r.ctx, stream.JobFilter{ID: "round"}))(r)
	round := in.receive("round#1")[0]
	memory := kit.Must(hidden.Of(round).Attempt.Recall(largeStep.Name))(r)
	kit.Eq(r, "size of the step", len(memory.Notes[0].Value), len(largeStep.Value))
	kit.Eq(r, "calls reached", memory.Reached, largeStep.Position)
	kit.Eq(r, "the signal has a time", kit.Must(hidden.Of(round).Attempt.PeekSignal("go"))(r).Time > 0, true)

	kit.Eq(r, "superseded jobs that come back", kit.Must(in.jobs.RunNow(r.ctx, stream.JobFilter{ID: "dead"}))(r), 0)
}

// hidingCluster does not let the client see the topics of the queue "hidden", and may list its group.
type hidingCluster struct {
	elected.Cluster
	groups []string
}

func (c hidingCluster) Topics(ctx context.Context, names []string) (map[string]elected.Topic, error) {
	if slices.Contains(names, "_runnel.hidden.calls") {
		return nil, cluster.ErrAccessDenied
	}
	return c.Cluster.Topics(ctx, names)
}

func (c hidingCluster) Group(ctx context.Context, name string) (elected.Group, error) {
	if name == "hidden" {
		return elected.Group{Metadata: map[stream.TopicPartition]string{{Topic: "jobs"}: "runnel-queue:1:jobs"}}, nil
	}
	return c.Cluster.Group(ctx, name)
}

func (c hidingCluster) QueueGroups(context.Context) ([]string, error) { return c.groups, nil }

// runBesideHiddenQueue lets a keeper of "q" try to delete old records.
func runBesideHiddenQueue(r *rig, groups ...string) {
	r.tuning = elected.Tuning{
		DeletionInterval: time.Second,
		WrapCluster:      func(c elected.Cluster) elected.Cluster { return hidingCluster{c, groups} },
	}
	r.ok(r.open(sampleConfig).Close())
	r.tuning = elected.Tuning{}
}

// addHiddenQueue adds what the sample v5 lacks: the memory of a queue that the keeper has seen only by its group.
func addHiddenQueue(r *rig) {
	r.ok(r.kafka.Admin().AlterTopic(r.ctx, "jobs", map[string]string{"retention.ms": elected.FinishedRetention}))
	runBesideHiddenQueue(r, "hidden")
}

func checkHiddenQueue(r *rig) {
	r.cut("jobs")
	r.produce(jobOfDaysAgo("old", 30))
	runBesideHiddenQueue(r)
	kit.Eq(r, "records that the hidden queue may need", len(r.read("jobs")), 1)
}

// addPages adds what the sample v6 lacks: a queue of format 2 with pages, whose keeper was killed with notes in deltas.
func addPages(r *rig) {
	in := r.connect()
	storedflows.FillPages(r.T, in.Client)
	r.ok(in.Close())
	in = r.connect()
	storedflows.FillYoungNotes(r.T, in.Client)
	in.kill()
}

func checkPages(r *rig) {
	kit.Eq(r, "format 2", r.hasFormat2(storedflows.PagesQueue), true)
	stores := make(chan meta.Contents, 1)
	var first sync.Once
	r.tuning.OnTerm = func(_ string, keeper *stream.Engine) { // the keeper's first commit is a checkpoint, which stores the notes
		first.Do(func() { stores <- r.contentsOf(keeper) })
	}
	in := r.connect()
	r.tuning.OnTerm = nil
	storedflows.CheckPages(r.T, in.Client)
	storedflows.WantForms(r.T, <-stores, true)
}

func TestStoredQueues(t *testing.T) {
	if *newSample != "" {
		withRig(t, writeSample)
	}
	samples := kit.Must(filepath.Glob("testdata/*.gz"))(t)
	kit.Eq(t, "there are samples", len(samples) > 0, true)
	for _, sample := range samples {
		withRig(t, func(r *rig) {
			image := kit.Must(gzip.NewReader(bytes.NewReader(kit.Must(os.ReadFile(sample))(r))))(r)
			r.restartOn(kit.Must(vfs.LoadSim(image))(r))
			in := r.open(sampleConfig)
			hasExtract := filepath.Base(sample) >= "v4"
			kit.Eq(r, "it has begun at an extract", r.log.Count("the history of the queue has been read") > 0, hasExtract)
			r.produce(job("done"))
			hasSuccession := filepath.Base(sample) != "v1.gz"
			if hasSuccession {
				in.wantJobs("later scheduled", "dead dead", "round dead", "parent in-work", "child ready")
			} else {
				in.wantJobs("later scheduled", "dead dead", "parent in-work", "child ready")
			}
			kit.Eq(r, "result", string(kit.Must(in.jobs.Get(r.ctx, "done"))(r).Result), "result")
			kit.Eq(r, "notes", kit.Must(in.jobs.Notes(r.ctx, "parent"))(r), map[string][]byte{"step": []byte("note")})
			in.accept("child#1")
			child, _, err := in.receive("parent#2")[0].Child("c")
			r.ok(err)
			kit.Eq(r, "outcome of the child", child.Outcome, stream.JobAccepted)
			if hasSuccession {
				checkSuccession(in)
			}
			if hasSuccession && filepath.Base(sample) != "v2-succession.gz" {
				r.ok(in.Close())
				time.Sleep(time.Minute)
				storedflows.Check(r.T, r.connect().Client)
			}
			if filepath.Base(sample) >= "v5" {
				storedflows.CheckSagas(r.T, r.connect().Client)
			}
			if filepath.Base(sample) >= "v6" {
				checkHiddenQueue(r)
			}
			if filepath.Base(sample) >= "v7" {
				checkPages(r)
			}
		})
	}
}
