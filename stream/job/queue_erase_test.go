package job_test

import (
	"errors"
	"fmt"
	"log/slog"
	"path"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	engines "github.com/runnelmq/runnel/internal/test/rig"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

// order is a job of a person. Its handler does what Does says.
type order struct{ Person, Does string }

var (
	orders  = job.Kind[order]{Name: "order", Key: func(o order) string { return o.Person }}
	refunds = job.Kind[order]{Name: "refund", Key: func(o order) string { return o.Person }}
)

// No four characters of these repeat, so the compression of the store's tables leaves a first one whole.
const (
	ann = "q7Zx1Kp9VbW3"
	bob = "m2Hc8Ty5LdR6"
)

// erasing is a queue with default settings, on a disk that the test can search.
type erasing struct {
	*rig
	disk *vfs.Sim
}

func withErasing(t *testing.T, config job.Config, fn func(r *erasing)) {
	synctest.Test(t, func(t *testing.T) {
		config.Name = "jobs"
		r := &erasing{rig: &rig{T: t, config: config}, disk: vfs.NewSim(1)}
		r.config.Logger = slog.New(slog.NewTextHandler(r, nil))
		r.openEngine()
		defer func() {
			r.stop()
			kit.Check(t, r.eng.Close())
		}()
		fn(r)
	})
}

func (r *erasing) openEngine() {
	r.eng = kit.Must(stream.Open("/data", internals.OnFS(r.disk, stream.Options{Logger: r.config.Logger})))(r)
	r.client = r.eng
	if letters := r.config.Queue.DeadLetter; letters != "" {
		kit.Must(r.eng.Admin().EnsureTopic(r.Context(), letters, stream.TopicConfig{}))(r)
	}
	r.open()
	r.runOrders()
}

func (r *erasing) restart() {
	r.stop()
	kit.Check(r, r.eng.Close())
	r.openEngine()
}

func (r *rig) runOrders() {
	refunds.Handle(r.q, func(ctx ctxType, j *job.Job[order]) error {
		r.record("refund")
		return nil
	})
	orders.Handle(r.q, func(ctx ctxType, j *job.Job[order]) error {
		person := j.Args.Person
		does := func(what string) bool { return strings.Contains(j.Args.Does, what) }
		var errs []error
		if does("undo") {
			errs = append(errs, job.Undo(ctx, "refund", kit.Must(refunds.Record(r.q, j.Args))(r)))
		}
		errs = append(errs, errOf(job.Try(ctx, "address", job.Retry{}, func(ctxType) (string, error) { return person, nil })))
		if does("children") {
			child := func(does string) stream.Record { return kit.Must(orders.Record(r.q, order{person, does}))(r) }
			errs = append(errs, errOf(job.All[string](ctx, "items", child(""), child("die"))))
		}
		if does("receive") {
			errs = append(errs, errOf(job.Receive[string](ctx, "reply", "inbox", day)))
		}
		if err := errors.Join(errs...); err != nil {
			return err
		}
		if does("die") {
			return stream.Reject(errors.New("no address for " + person))
		}
		return j.Finish(ctx, person)
	})
	r.start()
}

func (r *rig) place(person, does string) {
	kit.Must(orders.Enqueue(r.Context(), r.q, order{person, does}, stream.JobID(does+"/"+person)))(r)
	kit.Advance(time.Second)
}

// erase wants n jobs to be erased, and ErrNotErased with these texts if there are any.
func (r *rig) erase(f stream.JobFilter, n int, left ...string) {
	r.Helper()
	erased, err := r.q.Jobs().Erase(r.Context(), f)
	if len(left) == 0 {
		kit.Check(r, err)
	} else {
		kit.Is(r, err, stream.ErrNotErased)
		kit.Contains(r, err.Error(), left...)
	}
	kit.Eq(r, "erased jobs", erased, n)
}

func (r *rig) listed(f stream.JobFilter) (jobs []string) {
	f.States = []stream.JobState{stream.JobScheduled, stream.JobDead, stream.JobFinished}
	for j, err := range r.q.Jobs().List(r.Context(), f) {
		kit.Check(r, err)
		jobs = append(jobs, fmt.Sprint(j.ID, " ", j.State, " ", string(j.Result), " ", string(j.Value)))
	}
	slices.Sort(jobs)
	return jobs
}

func keyOf(person string) stream.JobFilter { return stream.JobFilter{Key: []byte(person)} }

// places returns the top directories with files that have the text. The store's manifest may keep an id.
func (r *erasing) places(text string) (dirs []string) {
	image := r.disk.Cut(vfs.Cut{Keep: 1}) // pebble removes files in the background
	for _, name := range engines.FilesWith(r, image, "/data", text) {
		if !strings.HasPrefix(path.Base(name), "MANIFEST") {
			dirs = append(dirs, strings.Split(name, "/")[2])
		}
	}
	return slices.Compact(dirs)
}

func (r *erasing) wantGone(text string) {
	r.Helper()
	kit.Eq(r, "places with the person's data", r.places(text), nil)
}

// Nothing of a person's jobs stays on the disk: not a record, an id, a step, a message, a result, an error or a duplicate. Other jobs stay
// whole, although they share batches and the chunks of the history.
func TestEraseLeavesNoBytes(t *testing.T) {
	for _, when := range []string{"at once", "after a restart", "after KeepFinished"} {
		t.Run(when, func(t *testing.T) {
			withErasing(t, job.Config{}, func(r *erasing) {
				for _, does := range []string{"finish", "die", "receive", "receive", "receive and die", "children", "children and die"} {
					for _, person := range []string{ann, bob} {
						kit.Must(orders.Enqueue(r.Context(), r.q, order{person, does}, stream.JobID(does+"/"+person)))(r)
					}
				}
				kit.Advance(time.Second)
				for _, person := range []string{ann, bob} {
					kit.Check(r, job.Send(r.Context(), r.q, "receive and die/"+person, "unread", "1", person))
					kit.Check(r, job.Send(r.Context(), r.q, "receive and die/"+person, "inbox", "1", person))
					kit.Check(r, job.Send(r.Context(), r.q, "receive/"+person, "inbox", "1", person))
				}
				kit.Advance(time.Second)
				jobs := 10
				switch when {
				case "after a restart":
					r.restart()
				case "after KeepFinished":
					kit.Advance(day + time.Hour)
					jobs = 5 // the dead ones
				}
				kit.Contains(r, fmt.Sprint(r.places(ann)), "meta", "topics")
				others := r.listed(keyOf(bob))

				r.erase(keyOf(ann), jobs)
				r.wantGone(ann)
				kit.Eq(r, "the person's jobs", r.listed(keyOf(ann)), nil)
				kit.Eq(r, "the other jobs", r.listed(keyOf(bob)), others)
				r.erase(keyOf(ann), 0)

				r.restart()
				r.wantGone(ann)
				kit.Eq(r, "the other jobs after a restart", r.listed(stream.JobFilter{}), others)
				r.runNow(stream.JobFilter{ID: "die/" + bob}, 1)
			})
		})
	}
}

// A job stays for as long as the queue may need it. The error says why, and Cancel is the remedy.
func TestEraseSparesWhatIsNotOver(t *testing.T) {
	withErasing(t, job.Config{}, func(r *erasing) {
		r.place(ann, "finish")
		r.place(ann, "undo and die")
		r.place(ann, "children and receive")
		r.erase(keyOf(ann), 1, "1 open job", "1 job whose undos", "2 jobs whose parent")
		r.erase(keyOf(ann), 0, "1 open job", "1 job whose undos", "2 jobs whose parent")
		r.wantEvents("")

		kit.Check(r, r.q.Jobs().Pause(r.Context()))
		kit.Must(r.q.Jobs().Cancel(r.Context(), keyOf(ann)))(r)
		r.erase(keyOf(ann), 3, "1 job whose undos")
		kit.Check(r, r.q.Jobs().Resume(r.Context()))
		kit.Advance(time.Second)
		r.wantEvents("refund")
		r.erase(keyOf(ann), 2)
		r.wantGone(ann)
	})
}

// An erased job does not run a second time within its DedupWindow.
func TestEraseKeepsABlockedID(t *testing.T) {
	withErasing(t, job.Config{Queue: stream.QueueConfig{DedupWindow: time.Hour}}, func(r *erasing) {
		enqueue := func() {
			kit.Must(refunds.Enqueue(r.Context(), r.q, order{Person: ann}, stream.JobID("refund-1")))(r)
			kit.Advance(time.Second)
		}
		enqueue()
		r.erase(stream.JobFilter{ID: "refund-1"}, 1)
		r.wantGone(ann)
		kit.Eq(r, "the result is forgotten", r.get("refund-1").ResultForgotten, true)
		enqueue()
		r.wantEvents("refund")
	})
}

// Each call names the places that still have a record, until they have none.
func TestEraseNamesWhatRemains(t *testing.T) {
	withErasing(t, job.Config{Queue: stream.QueueConfig{DeadLetter: "letters"}}, func(r *erasing) {
		ctx := r.Context()
		admin := r.eng.Admin()
		r.place(ann, "die")
		r.place(bob, "die")
		_, err := admin.ResetOffsets(ctx, "audit", stream.ToStart(), stream.TopicPartition{Topic: "jobs"})
		kit.Check(r, err)
		for _, erased := range []int{1, 0} {
			r.erase(keyOf(ann), erased, "1 record in topic jobs, kept for group audit", "1 dead letter in topic letters")
		}
		kit.Eq(r, "places", r.places(ann), []string{"topics"})

		kit.Check(r, admin.DeleteGroup(ctx, "audit"))
		kit.Check(r, admin.DeleteTopic(ctx, "letters"))
		r.erase(keyOf(ann), 0)
		r.wantGone(ann)
	})
	withErasing(t, job.Config{KeepRecords: true}, func(r *erasing) {
		r.place(ann, "finish")
		r.erase(keyOf(ann), 1, "1 record in topic jobs, which lacks DeleteFinished")
		r.erase(keyOf(bob), 0)
		kit.Eq(r, "places", r.places(ann), []string{"topics"})

		r.place(bob, "finish")
		kit.Check(r, r.eng.Admin().DeleteRecords(r.Context(), map[stream.TopicPartition]int64{{Topic: "jobs"}: 2}))
		r.erase(keyOf(bob), 0, "1 finished job whose record is gone", "DeleteRecords has hidden")
		r.erase(stream.JobFilter{ID: "finish/" + bob}, 1, "DeleteRecords has hidden")
	})
}

// A server erases for its workers. On Kafka the jobs leave the queue, also for the next keeper, and the error names the topics.
func TestEraseOnEachBackend(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		r.runOrders()
		for _, person := range []string{ann, bob} {
			r.place(person, "finish")
			r.place(person, "die")
		}
		others := r.listed(keyOf(bob))
		_, err := r.q.Jobs().Erase(r.Context(), stream.JobFilter{})
		kit.Is(r, err, stream.ErrInvalidConfig)
		if r.cluster == nil {
			r.erase(keyOf(ann), 2)
		} else {
			r.erase(keyOf(ann), 2, "on Kafka")
		}
		r.powerCut()
		kit.Eq(r, "the jobs that are left", r.listed(stream.JobFilter{}), others)
	})
}
