package crash

import (
	"context"
	"log/slog"
	"testing"
	"testing/synctest"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/livedir"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/job"
)

// oldKinds names the directory of a killed engine with jobs that are set aside for their kind. Its first archive has the number
// firstWithKinds.
const (
	oldKinds       = "kinds"
	firstWithKinds = 14
)

var awaitedKind, knownKind = job.Kind[int]{Name: "awaited"}, job.Kind[int]{Name: "known"}

// withKind runs one kind in a directory, and calls fn with the arguments of its jobs.
func withKind(t *testing.T, dir string, kind job.Kind[int], fn func(*testing.T, *job.Queue, *[]int)) {
	synctest.Test(t, func(t *testing.T) {
		eng := openAt(t, dir, stream.Options{MinFree: -1})
		defer func() { kit.Check(t, eng.Close()) }()
		q := kit.Must(job.Open(t.Context(), eng, job.Config{Name: "jobs", Logger: slog.New(slog.DiscardHandler)}))(t)
		var done []int
		kind.Handle(q, func(_ context.Context, j *job.Job[int]) error {
			done = append(done, j.Args)
			return nil
		})
		go q.Run(t.Context())
		fn(t, q, &done)
	})
}

func makeOldKindsDir(t *testing.T, dir string) {
	live := t.TempDir()
	withKind(t, live, knownKind, func(t *testing.T, q *job.Queue, _ *[]int) {
		for i := range 3 {
			kit.Must(awaitedKind.Enqueue(t.Context(), q, i))(t)
			kit.Check(t, kit.Must(knownKind.Enqueue(t.Context(), q, i))(t).Wait(t.Context()))
		}
		synctest.Wait()
		kit.Check(t, livedir.Copy(dir, live))
	})
}

func openOldKinds(t *testing.T, dir string) {
	withKind(t, dir, awaitedKind, func(t *testing.T, q *job.Queue, done *[]int) {
		kit.Check(t, kit.Must(awaitedKind.Enqueue(t.Context(), q, 3))(t).Wait(t.Context()))
		kit.Eq(t, "jobs", *done, []int{0, 1, 2, 3})
	})
}
