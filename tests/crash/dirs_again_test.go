package crash

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/livedir"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

// oldAgain names the directory of a killed engine with ids that are used again: dead jobs with a later success, an orphan with the origin
// of its verdict, and a parent that has the accepted id of a child. Its first archive has the number firstWithAgain.
const (
	oldAgain       = "again"
	firstWithAgain = 27
)

var againKind = job.Kind[string]{Name: "again", MaxAttempts: 1}

type againShop struct {
	*testing.T
	queue   *job.Queue
	effects []string
}

func withAgainShop(t *testing.T, dir string, holds bool, fn func(s *againShop)) {
	synctest.Test(t, func(t *testing.T) {
		eng := openAt(t, dir, stream.Options{MinFree: -1})
		defer func() { kit.Check(t, eng.Close()) }()
		config := job.Config{Name: "jobs", Workers: 1, Logger: slog.New(slog.DiscardHandler)}
		config.Queue = stream.QueueConfig{DedupWindow: time.Hour, HoldLateUndos: holds}
		s := &againShop{T: t, queue: kit.Must(job.Open(t.Context(), eng, config))(t)}
		againKind.Handle(s.queue, s.handle)
		go s.queue.Run(t.Context())
		fn(s)
	})
}

func (s *againShop) record(args string, headers ...stream.Header) stream.Record {
	return kit.Must(againKind.Record(s.queue, args, headers...))(s)
}

func (s *againShop) handle(ctx context.Context, j *job.Job[string]) error {
	switch j.Args {
	case "die":
		return errors.New("broken")
	case "pay and die":
		token := stream.Header{Key: "token", Value: []byte(job.Token(ctx, "pay"))}
		return cmp.Or(job.Undo(ctx, "pay", s.record("refund by token", token), s.record("refund order")), errors.New("broken"))
	case "trip", "tour":
		part := map[string]string{"trip": "hotel", "tour": "car"}[j.Args]
		_, err := job.All[struct{}](ctx, "all", s.record(part, stream.JobID(part)))
		return cmp.Or(err, job.Sleep(ctx, "rest", 24*time.Hour))
	case "hotel", "car":
		if err := job.Undo(ctx, "release", s.record("release "+j.Args)); err != nil {
			return err
		}
		_, err := job.Try(ctx, "book", job.Retry{}, func(context.Context) (int, error) {
			s.effects = append(s.effects, j.Args)
			return 0, nil
		})
		if err != nil || j.Args == "car" {
			return err
		}
		return job.Sleep(ctx, "confirm", 24*time.Hour)
	}
	s.effects = append(s.effects, j.Args)
	return nil
}

func (s *againShop) enqueue(id, args string, headers ...stream.Header) {
	kit.Must(againKind.Enqueue(s.Context(), s.queue, args, append(headers, stream.JobID(id))...))(s)
	kit.Advance(time.Second)
}

func makeOldAgainDir(t *testing.T, dir string) {
	live := t.TempDir()
	withAgainShop(t, live, false, func(s *againShop) {
		s.enqueue("order", "pay and die")
		s.enqueue("order", "ship")
		s.enqueue("mail", "die")
		s.enqueue("mail", "send")
		s.enqueue("tour", "tour")
		s.enqueue("trip", "trip")
		kit.Must(s.queue.Jobs().Cancel(s.Context(), stream.JobFilter{ID: "trip"}))(s)
		kit.Advance(time.Minute)
		kit.Check(s, livedir.Copy(dir, live))
	})
}

// openOldAgain uses the ids again after a pause.
func openOldAgain(t *testing.T, dir string, pause time.Duration, holds bool) {
	withAgainShop(t, dir, holds, func(s *againShop) {
		kit.Advance(pause)
		dead := stream.JobFilter{States: []stream.JobState{stream.JobDead}}
		kit.Eq(s, "retried", kit.Must(s.queue.Jobs().RunNow(s.Context(), dead))(s), 0)
		kit.Eq(s, "dismissed", kit.Must(s.queue.Jobs().Cancel(s.Context(), dead))(s), 2)
		kit.Advance(time.Second)
		s.enqueue("trip", "trip")
		s.enqueue("tour", "tour", stream.Replace(0))
		want := []string{"refund by token", "release hotel", "hotel", "release car", "car"}
		if holds {
			want = slices.Delete(want, 0, 1)
		}
		kit.Eq(s, "effects", s.effects, want)
	})
}

// Release 8 has written this directory with makeOldAgainDir. It has none of the notes that oldAgain is for, so the id of the child that has
// succeeded stays until its window is over.
func TestIDsOfRelease8AreUsedAgain(t *testing.T) {
	for _, holds := range []bool{false, true} {
		t.Run(fmt.Sprint("holding: ", holds), func(t *testing.T) {
			dir := t.TempDir()
			kit.Check(t, unpack("testdata/release8-again"+archiveExt, dir))
			openOldAgain(t, dir, 2*time.Hour, holds)
		})
	}
}
