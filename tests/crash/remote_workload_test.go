package crash

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// The workers that a remoteLoad has beside those of a backupLoad.
const (
	processWorker = backupWorkers + iota // a record goes to "input", and a group member copies it to "output" with Process
	taskWorker                           // a job with an id, a key and a due time is sent twice, and finishes into "results"
	largeWorker                          // a record goes to the compacted "large"
	remoteWorkers
)

// remoteSteps counts the finished steps of each worker.
type remoteSteps [remoteWorkers]int64

// remoteLoad uses all features at once. Between its steps it can move to another engine.
type remoteLoad struct {
	backupLoad
	largeBytes int // of a value in "large"
	tasks      stream.Queue
	processed  chan error
	done       [remoteWorkers]atomic.Int64
}

var taskQueue = stream.QueueConfig{Group: "tasks", Topics: []string{"tasks"}, PerKey: 1, DedupWindow: distantDue}

const (
	// Each distantEvery-th task also leaves a job that is never due, which garbage collection has to keep.
	distantEvery = 4
	distantDue   = 10_000 * time.Hour
)

func (w *remoteLoad) createTopics(t *testing.T) {
	w.backupLoad.createTopics(t)
	small := stream.TopicConfig{SegmentBytes: 1 << 10}
	compacted := map[string]string{"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0.01"}
	for name, c := range map[string]stream.TopicConfig{
		"input": small, "output": small, "results": small,
		"tasks": {SegmentBytes: 1 << 10, DeleteFinished: true},
		"large": {SegmentBytes: int64(w.largeBytes) * (tableKeys + 2), Config: compacted},
	} {
		kit.Check(t, w.eng.Admin().CreateTopic(w.ctx, name, c))
	}
}

func (w *remoteLoad) openClients(t *testing.T) {
	w.backupLoad.openClients(t)
	w.tasks = kit.Must(w.eng.NewQueue(w.ctx, taskQueue))(t)

	processed := make(chan error, 2)
	w.processed = processed
	c := stream.ProcessConfig{
		Producer: stream.ProducerConfig{TransactionalID: "process"},
		Consumer: stream.ConsumerConfig{Group: "process", Topics: []string{"input"}, Reset: stream.ResetEarliest},
		OnTxnEnd: func(outcome stream.TxnOutcome) {
			if outcome == stream.TxnCommitted {
				processed <- nil
			}
		},
	}
	eng, ctx := w.eng, w.ctx
	go func() {
		processed <- eng.Process(ctx, c, func(ctx context.Context, tx stream.Txn, rs []stream.Record) error {
			_, err := tx.ProduceSync(ctx, &stream.Record{Topic: "output", Value: rs[0].Value})
			return err
		})
	}()
}

func (w *remoteLoad) acknowledged() (s remoteSteps) {
	for i := range s {
		s[i] = w.done[i].Load()
	}
	return s
}

func (w *remoteLoad) step(worker int) (err error) {
	n := w.done[worker].Load() + 1
	switch worker {
	case processWorker:
		err = w.process(n)
	case taskWorker:
		err = w.task(n)
	case largeWorker:
		_, err = w.plain.ProduceSync(w.ctx, &stream.Record{Topic: "large", Key: keyOfStep(n), Value: w.largeValue(n)})
	default:
		err = w.backupLoad.step(worker)
	}
	if err != nil {
		return fmt.Errorf("step %d of worker %d: %w", n, worker, err)
	}
	w.done[worker].Store(n)
	return nil
}

func keyOfStep(n int64) []byte { return fmt.Append(nil, n%tableKeys) }

func (w *remoteLoad) largeValue(n int64) []byte {
	return fmt.Append(bytes.Repeat([]byte{' '}, w.largeBytes), n)
}

func (w *remoteLoad) process(n int64) error {
	if err := w.send(w.plain, n, "input"); err != nil {
		return err
	}
	return <-w.processed
}

// task runs the job with the id n. The distant job has the id -n.
func (w *remoteLoad) task(n int64) error {
	job := func(id int64, delay time.Duration) stream.Record {
		headers := []stream.Header{stream.JobID(fmt.Sprint(id)), stream.NotBefore(time.Now().Add(delay))}
		return stream.Record{Topic: "tasks", Key: keyOfStep(id), Value: fmt.Appendf(nil, "%100d", n), Headers: headers}
	}
	if _, err := w.plain.ProduceAll(w.ctx, []stream.Record{job(n, remoteTick), job(n, remoteTick)}, nil); err != nil {
		return err
	}
	ds, err := w.tasks.Receive(w.ctx, 1)
	if err != nil {
		return err
	}
	if ds[0].ID != fmt.Sprint(n) {
		return errors.New("R1: the queue delivers job " + ds[0].ID)
	}
	next := []stream.Record{{Topic: "results", Value: ds[0].Value}}
	if n%distantEvery == 0 {
		next = append(next, job(-n, distantDue))
	}
	return ds[0].Finish(w.ctx, nil, next...)
}

// checkRemoteLoad is checkBackup for a remoteLoad. It does not change the disk.
func checkRemoteLoad(t *testing.T, disk *vfs.Sim, dir string, acked remoteSteps) (have remoteSteps) {
	t.Helper()
	o := *internals.OnFS(disk.Crash(), stream.Options{CleanRate: -1})
	shared := checkBackup(t, dir, o, backupSteps(acked[:backupWorkers]), func(c backupCheck) {
		output := c.last("output")
		c.within("input", c.last("input"), output, output+1)
		c.within("offset of Process", c.offset("process", "input").Offset, output, output)
		have[processWorker] = output
		have[taskWorker] = c.finishedTasks()
		have[largeWorker] = c.lastCompacted("large")
		for i := backupWorkers; i < remoteWorkers; i++ {
			c.within(fmt.Sprint("steps of worker ", i), have[i], acked[i], 1<<62)
		}
	})
	copy(have[:], shared[:])
	return have
}

// finishedTasks returns the number of results, and checks that exactly the jobs without one are open.
func (c backupCheck) finishedTasks() int64 {
	finished := c.last("results")
	var want, open []int64
	for n := int64(distantEvery); n <= finished; n += distantEvery {
		want = append(want, -n)
	}
	if slices.Contains(c.read("tasks"), finished+1) {
		want = append(want, finished+1)
	}
	jobs := c.eng.Jobs(taskQueue.Group)
	for job, err := range jobs.List(c.Context(), stream.JobFilter{}) {
		kit.Check(c, err)
		open = append(open, kit.Must(strconv.ParseInt(job.ID, 10, 64))(c))
	}
	slices.Sort(want)
	slices.Sort(open)
	kit.Eq(c, "H1: open jobs", open, want)
	kit.Eq(c, "H1: the last job", kit.Must(jobs.Get(c.Context(), fmt.Sprint(finished)))(c).State, stream.JobFinished)
	return finished
}
