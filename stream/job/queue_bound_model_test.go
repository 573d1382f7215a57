package job_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

// Jobs of each feature come and go, while the worker stops, starts and crashes. Whenever no handler runs, MaxWait refuses only in a
// pause, and MaxOpenJobs only for jobs that an operator sees as open (C8).
func TestRefusalsAsAModel(t *testing.T) {
	config := job.Config{
		Workers: 2, Producer: stream.ProducerConfig{FailWhenFull: true},
		Queue: stream.QueueConfig{MaxWait: time.Second, MaxOpenJobs: refusalsLimit, PerKey: 1, DedupWindow: time.Hour},
	}
	for range kit.Rounds(2, 20) {
		withDaysRig(t, config, func(r *rig) {
			w := &refusalsWorld{rig: r, random: kit.Rand(r.T)}
			acts := []func(){w.enqueueSome, w.enqueueSome, w.enqueueSome, w.abortSome, w.mail, w.cancelAll, w.togglePause, w.toggleWorker, w.crash}
			w.toggleWorker()
			for range 25 {
				acts[w.random.IntN(len(acts))]()
				w.check()
			}
		})
	}
}

const refusalsLimit = 8

// refusalsWorld is a queue with both bounds, and what the model knows of it.
type refusalsWorld struct {
	*rig
	random              *rand.Rand
	isPaused, hasWorker bool
	running             atomic.Int64 // handlers
	history             []string
}

func (w *refusalsWorld) note(act ...any) { w.history = append(w.history, fmt.Sprint(act...)) }

// handle does what the job's arguments say.
func (w *refusalsWorld) handle(ctx ctxType, j *textJob) error {
	w.running.Add(1)
	defer w.running.Add(-1)
	switch j.Args {
	case "slow":
		time.Sleep(4 * time.Second)
	case "failing":
		return errBroken
	case "dead":
		return stream.Reject(errBroken)
	case "sleeping":
		return job.Sleep(ctx, "rest", time.Hour)
	case "parent":
		return errOf(job.All[int](ctx, "squares", w.squareOf(2), w.squareOf(3)))
	case "reader":
		return errOf(job.Receive[string](ctx, "item", "box", time.Hour))
	}
	return nil
}

// anyJob returns the record of a job with a random feature.
func (w *refusalsWorld) anyJob() stream.Record {
	features := []string{
		"quick", "slow", "failing", "dead", "sleeping", "parent", "reader", "scheduled", "duplicate", "replaced", "expired", "no worker's",
	}
	feature := features[w.random.IntN(len(features))]
	kind := flow
	var headers []stream.Header
	switch feature {
	case "reader", "duplicate":
		headers = append(headers, stream.JobID(feature))
	case "scheduled":
		headers = append(headers, stream.NotBefore(time.Now().Add(30*time.Second)))
	case "replaced":
		headers = append(headers, stream.JobID(feature), stream.Replace(0), stream.NotBefore(time.Now().Add(time.Minute)))
	case "expired":
		headers = append(headers, stream.NotAfter(time.Now().Add(time.Second)))
	case "no worker's":
		kind = job.Kind[string]{Name: "other"}
	}
	record := kit.Must(kind.Record(w.q, feature, headers...))(w)
	if w.random.IntN(3) == 0 {
		record.Key = []byte("key")
	}
	w.note("  a job: ", feature, ", key ", string(record.Key))
	return record
}

func (w *refusalsWorld) someJobs() []stream.Record {
	records := make([]stream.Record, 1+w.random.IntN(2*refusalsLimit/3))
	for i := range records {
		records[i] = w.anyJob()
	}
	return records
}

func (w *refusalsWorld) checkUnlessFull(err error) {
	w.Helper()
	if !errors.Is(err, stream.ErrFull) {
		kit.Check(w, err)
	}
}

func (w *refusalsWorld) enqueueSome() {
	w.note("enqueue")
	w.checkUnlessFull(errOf(w.q.Producer().ProduceAll(w.Context(), w.someJobs(), nil)))
}

func (w *refusalsWorld) abortSome() {
	w.note("an aborted transaction")
	p := kit.Must(w.client.NewProducer(w.Context(), stream.ProducerConfig{TransactionalID: "t", FailWhenFull: true}))(w)
	tx := kit.Must(p.Begin(w.Context()))(w)
	w.checkUnlessFull(errOf(tx.ProduceAll(w.Context(), slices.Repeat(w.someJobs(), refusalsLimit), nil)))
	kit.Check(w, errors.Join(tx.Abort(w.Context()), p.Close(w.Context())))
}

func (w *refusalsWorld) mail() {
	w.note("mail")
	for i := range refusalsLimit {
		if err := job.Send(w.Context(), w.q, "reader", "unread", fmt.Sprint(len(w.history), i), "text"); !errors.Is(err, stream.ErrUnknownJob) {
			kit.Check(w, err)
		}
	}
}

func (w *refusalsWorld) cancelAll() {
	w.note("cancel")
	kit.Must(w.q.Jobs().Cancel(w.Context(), stream.JobFilter{All: true}))(w)
}

func (w *refusalsWorld) togglePause() {
	w.isPaused = !w.isPaused
	w.note("paused: ", w.isPaused)
	if w.isPaused {
		kit.Check(w, w.q.Jobs().Pause(w.Context()))
	} else {
		kit.Check(w, w.q.Jobs().Resume(w.Context()))
	}
}

func (w *refusalsWorld) toggleWorker() {
	w.hasWorker = !w.hasWorker
	w.note("a worker: ", w.hasWorker)
	if w.hasWorker {
		w.run(w.handle)
	} else {
		w.deploy()
	}
}

func (w *refusalsWorld) crash() {
	if w.hasWorker {
		w.note("a power cut")
		w.powerCut()
		w.hasWorker = false
	}
}

// check waits until no handler has run for a while, and then tries to enqueue a job.
func (w *refusalsWorld) check() {
	for quiet := 0; quiet < 3; quiet++ {
		kit.Advance(time.Second)
		if w.running.Load() > 0 {
			quiet = 0
		}
	}
	open := w.countOpen()
	full, isRefused := errors.AsType[*stream.FullError](errOf(flow.Enqueue(w.Context(), w.q, "quick")))
	switch {
	case !isRefused:
	case full.Bound == "MaxWait" && w.isPaused && w.hasWorker:
	case full.Bound == "MaxOpenJobs" && open >= refusalsLimit:
	default:
		w.Fatalf("%v, with %d open jobs, after:\n%s", full, open, strings.Join(w.history, "\n"))
	}
}

func (w *refusalsWorld) countOpen() (open int) {
	ctx, cancel := context.WithTimeout(w.Context(), time.Hour)
	defer cancel()
	for j, err := range w.q.Jobs().List(ctx, stream.JobFilter{}) {
		kit.Check(w, err)
		if j.State != stream.JobDead {
			open++
		}
	}
	return open
}
