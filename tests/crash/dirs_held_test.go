package crash

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/livedir"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// oldHeld names the directory of a killed engine with a held undo, the freed key of a fatal message, a step in its backoff, and a record
// from before a jump of the clock. Its first archive has the number firstWithHeld.
const (
	oldHeld       = "held"
	firstWithHeld = 19
)

// heldKind does what its argument says.
var heldKind = job.Kind[string]{Name: "held", MaxAttempts: 1}

type heldShop struct {
	*testing.T
	eng       *stream.Engine
	queue     *job.Queue
	effects   []string
	isIn1970  atomic.Bool
	isOffline bool // steps fail
}

func withHeldShop(t *testing.T, dir string, isNew bool, fn func(s *heldShop)) {
	synctest.Test(t, func(t *testing.T) {
		s := &heldShop{T: t, isOffline: isNew}
		s.isIn1970.Store(isNew)
		s.eng = openAt(t, dir, stream.Options{MinFree: -1, WallClock: func() time.Time {
			if s.isIn1970.Load() {
				return time.Now().AddDate(-30, 0, 1)
			}
			return time.Now()
		}})
		defer func() { kit.Check(t, s.eng.Close()) }()
		fn(s)
	})
}

func (s *heldShop) runJobs() {
	config := job.Config{Name: "jobs", Queue: stream.QueueConfig{HoldLateUndos: true}, Logger: slog.New(slog.DiscardHandler)}
	s.queue = kit.Must(job.Open(s.Context(), s.eng, config))(s)
	heldKind.Handle(s.queue, s.handle)
	go s.queue.Run(s.Context())
}

func (s *heldShop) handle(ctx context.Context, j *job.Job[string]) (err error) {
	effect := j.Args
	switch j.Args {
	case "pay and die":
		refund, _ := heldKind.Record(s.queue, "refund")
		err = errors.Join(job.Undo(ctx, "pay", refund), errors.New("out of stock"))
	case "read":
		effect, err = job.Receive[string](ctx, "message", "box", 0)
	case "step":
		_, err = job.Try(ctx, "step", job.Retry{MaxAttempts: 2}, func(context.Context) (int, error) {
			if s.isOffline {
				return 0, stream.RetryAfter(time.Hour, errors.New("offline"))
			}
			return 0, nil
		})
	}
	if err == nil {
		s.effects = append(s.effects, effect)
	}
	return err
}

func (s *heldShop) enqueue(id, args string) {
	kit.Must(heldKind.Enqueue(s.Context(), s.queue, args, stream.JobID(id)))(s)
	kit.Advance(time.Second)
}

var allDead = stream.JobFilter{States: []stream.JobState{stream.JobDead}}

func makeOldHeldDir(t *testing.T, dir string) {
	live := t.TempDir()
	withHeldShop(t, live, true, func(s *heldShop) {
		kit.Must(s.eng.Admin().EnsureTopic(s.Context(), "readings", stream.TopicConfig{Retention: 12 * time.Hour}))(s)
		streamtest.Produce(s, s.eng, "readings", "before the jump")
		kit.Advance(time.Minute)
		s.isIn1970.Store(false)

		s.runJobs()
		s.enqueue("order", "pay and die")
		s.enqueue("order", "ship")
		s.enqueue("chat", "read")
		kit.Check(s, job.Send(s.Context(), s.queue, "chat", "box", "key", 7))
		s.enqueue("retry", "step")
		kit.Eq(s, "cancelled", kit.Must(s.queue.Jobs().Cancel(s.Context(), allDead))(s), 2)
		kit.Advance(time.Minute)
		kit.Check(s, livedir.Copy(dir, live))
	})
}

func openOldHeld(t *testing.T, dir string) {
	withHeldShop(t, dir, false, func(s *heldShop) {
		kit.Eq(s, "the engine has seen a later time", internals.Broker(s.eng).LatestMillis() > time.Now().UnixMilli(), true)
		kit.Advance(5 * time.Minute)
		s.runJobs()
		kit.Eq(s, "retried", kit.Must(s.queue.Jobs().RunNow(s.Context(), allDead))(s), 0)
		s.enqueue("chat", "read")
		kit.Check(s, job.Send(s.Context(), s.queue, "chat", "box", "key", "sent again"))
		kit.Advance(2 * time.Hour)
		kit.Must(s.queue.Jobs().RunNow(s.Context(), stream.JobFilter{Error: "late undo is held"}))(s)
		kit.Advance(time.Second)
		kit.Eq(s, "effects", s.effects, []string{"sent again", "step", "refund"})
		streamtest.RequireValues(s, streamtest.ReadAll(s, s.eng, "readings"), "before the jump")
	})
}
