package job_test

import (
	"cmp"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/test/backendtest"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// Each fault is set just before the cancel, and lifted a minute later.
func TestUndosRunOnceThroughFaults(t *testing.T) {
	for name, set := range map[string]func(r *rig) (lift func()){
		"a commit that fails":         func(r *rig) func() { return streamtest.FailNextCommit(r, r.eng) },
		"a doubt that is a failure":   func(r *rig) func() { return streamtest.UnknownNextCommit(r, r.eng, false) },
		"a doubt that is a success":   func(r *rig) func() { return streamtest.UnknownNextCommit(r, r.eng, true) },
		"a full disk":                 func(r *rig) func() { return streamtest.FillDisk(r, r.eng) },
		"a store that fails":          func(r *rig) func() { return streamtest.FailMetadata(r, r.eng) },
		"a partition that is offline": func(r *rig) func() { return streamtest.TakeOffline(r, r.eng, "jobs", 0) },
		"a paused queue": func(r *rig) func() {
			kit.Check(r, r.q.Jobs().Pause(r.Context()))
			return func() { kit.Check(r, r.q.Jobs().Resume(r.Context())) }
		},
	} {
		t.Run(name, func(t *testing.T) {
			runRig(t, backendtest.Engine, stream.Options{MinFree: 1 << 20}, job.Config{Workers: 4}, func(r *rig) {
				r.handleRefunds()
				r.enqueue("b", stream.NotAfter(time.Now().Add(time.Minute)))
				r.run(r.saga)
				kit.Advance(time.Minute - time.Millisecond)
				lift := set(r)
				kit.Advance(time.Minute)
				lift()
				kit.Advance(3 * time.Minute)
				r.wantEvents("<b b> <c c> <a a>")
			})
		})
	}
}

func TestUndoForATopicThatIsGoneIsPassedOver(t *testing.T) {
	withRig(t, job.Config{Queue: stream.QueueConfig{Topics: []string{"jobs", "more"}}}, func(r *rig) {
		r.enqueue("a")
		r.run(func(ctx ctxType, j *textJob) error {
			return cmp.Or(r.undo(ctx, "first", "a"), job.Undo(ctx, "lost", stream.Record{Topic: "more"}), job.Sleep(ctx, "rest", day))
		})
		kit.Advance(time.Second)
		r.stop()
		kit.Check(r, r.q.Close(r.Context()))
		kit.Check(r, r.client.Admin().DeleteOffsets(r.Context(), "jobs", stream.TopicPartition{Topic: "more"}))
		r.config.Queue.Topics = nil
		r.open()
		r.handleRefunds()
		r.start()
		r.cancel(stream.JobFilter{ID: "a"}, 1)
		kit.Advance(time.Minute)
		r.wantEvents("<a a>")
		r.wantLog(1, "undo has not succeeded", "undo=lost")
	})
}

func TestMailAndUndosOutlastARestore(t *testing.T) {
	dir := t.TempDir()
	open := func(name string) *rig {
		r := &rig{T: t, config: job.Config{Name: "jobs"}, eng: kit.Must(stream.Open(filepath.Join(dir, name), nil))(t)}
		t.Cleanup(func() { kit.Check(t, r.eng.Close()) })
		r.client = r.eng
		r.open()
		return r
	}
	r := open("first")
	r.enqueue("a")
	r.post("a", "key", "before")
	saved := make(chan struct{}, 1)
	handler := func(r *rig) func(ctxType, *textJob) error {
		return func(ctx ctxType, j *textJob) error {
			err := r.undo(ctx, "undo", "a")
			chans.Signal(saved)
			first, firstErr := job.Receive[string](ctx, "go", "other", 0)
			second, secondErr := job.Receive[string](ctx, "message", "box", 0)
			_, thirdErr := job.Receive[string](ctx, "repeat", "box", -1)
			return cmp.Or(err, firstErr, secondErr, job.Abort(fmt.Errorf("%s %s %w", first, second, thirdErr)))
		}
	}
	r.run(handler(r))
	<-saved
	kit.Check(t, r.eng.Backup(t.Context(), filepath.Join(dir, "backup")))
	kit.Must(stream.Restore(t.Context(), filepath.Join(dir, "backup"), filepath.Join(dir, "second"), stream.BackupOptions{}))(t)

	r = open("second")
	undone := make(chan string, 1)
	refund.Handle(r.q, func(_ ctxType, j *textJob) error {
		undone <- j.Args
		return nil
	})
	r.post("a", "key", "repeated")
	kit.Check(t, job.Send(t.Context(), r.q, "a", "other", "", "after"))
	r.run(handler(r))
	kit.Says(t, errOf(job.ResultOf[struct{}](t.Context(), r.q, "a")), stream.ErrJobCancelled, `after before receive "repeat": no signal`)
	kit.Eq(t, "undo", <-undone, "a")
}

func TestUndoThatItsTopicRefusesWaitsForItsSettings(t *testing.T) {
	withRig(t, job.Config{}, func(r *rig) {
		setLimit := func(bytes string) {
			kit.Check(r, r.client.Admin().AlterTopic(r.Context(), "jobs", map[string]string{"max.message.bytes": bytes}))
		}
		setLimit("10000")
		refund.Handle(r.q, func(ctxType, *textJob) error {
			r.record("refund")
			return nil
		})
		r.enqueue("a")
		r.run(func(ctx ctxType, j *textJob) error {
			return cmp.Or(r.undo(ctx, "large", strings.Repeat("x", 20_000)), job.Abort(errBroken))
		})
		kit.Advance(50 * time.Millisecond)
		r.wantLog(4, "cannot enqueue an undo", "undo=large", "large")
		r.wantEvents("")
		setLimit("100000")
		kit.Advance(70 * time.Minute) // a producer on a cluster knows the old limit for MetadataMaxAge
		r.wantEvents("refund")
	})
}
