package engine_test

import (
	"context"
	"errors"
	"io/fs"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/test/memstore"
	"github.com/runnelmq/runnel/stream"
)

func newInstance(r stream.Remote) *stream.Instance {
	return &stream.Instance{Dir: "/data", Options: *internals.OnFS(vfs.NewSim(1), stream.Options{Remote: &r})}
}

func serveUntilStopped(ctx context.Context, _ *stream.Engine) error {
	<-ctx.Done()
	return ctx.Err()
}

// runInBackground returns the function that stops the instance, and returns the result of Run.
func runInBackground(in *stream.Instance, serve func(context.Context, *stream.Engine) error) (stop func() error) {
	ctx, cancel := context.WithCancel(context.Background())
	result := make(chan error, 1)
	go func() { result <- in.Run(ctx, serve) }()
	synctest.Wait()
	return func() error {
		cancel()
		return <-result
	}
}

// Before a handover the instance turns unready, and its function can finish its requests. One that does not return holds nothing up.
func TestInstanceDrainsBeforeAHandover(t *testing.T) {
	for drain, want := range map[time.Duration]error{10 * time.Second: nil, time.Minute: stream.ErrClosed} {
		synctest.Test(t, func(t *testing.T) {
			store := memstore.New()
			old, next := newInstance(stream.Remote{Store: store}), newInstance(stream.Remote{Store: store, Rank: 1})
			lastWrite := make(chan error, 1)
			stopOld := runInBackground(old, func(ctx context.Context, eng *stream.Engine) error {
				<-ctx.Done()
				time.Sleep(drain)
				lastWrite <- eng.Admin().CreateTopic(t.Context(), "last", stream.TopicConfig{})
				return nil
			})
			kit.Check(t, old.Ready())
			kit.Is(t, old.Run(t.Context(), serveUntilStopped), stream.ErrInvalidConfig)

			stopNext := runInBackground(next, serveUntilStopped)
			time.Sleep(5 * time.Second)
			kit.Eq(t, "ready during the drain", []bool{old.Ready() == nil, next.Ready() == nil}, []bool{false, false})
			time.Sleep(30 * time.Second)
			kit.Check(t, next.Ready())
			kit.Eq(t, "the last write", errors.Is(<-lastWrite, want), true)
			time.Sleep(time.Second)
			kit.Eq(t, "the old one stands by", old.Metrics().Standby != nil, true)
			kit.Eq(t, "the new one has the last write", next.Metrics().Topics == 1, want == nil)
			kit.Check(t, errors.Join(stopOld(), stopNext()))
		})
	}
}

// Run ends with the error of its function or of its first Open, and releases the copy also after a panic.
func TestInstanceEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		view := memstore.New().View()
		in := newInstance(stream.Remote{Store: view, Sync: true})
		kit.Is(t, in.Run(t.Context(), nil), stream.ErrInvalidConfig)
		for _, result := range []error{nil, context.Canceled, stream.ErrClosed} {
			err := in.Run(t.Context(), func(context.Context, *stream.Engine) error { return result })
			kit.Eq(t, "Run has the result of its function", errors.Is(err, result), true)
		}
		func() {
			defer func() { kit.Eq(t, "the panic", recover(), "oh") }()
			_ = in.Run(t.Context(), func(context.Context, *stream.Engine) error { panic("oh") })
		}()
		kit.Eq(t, "ready after Run", in.Ready() == nil, false)

		other := newInstance(stream.Remote{Store: view})
		stop := runInBackground(other, serveUntilStopped)
		kit.Check(t, errors.Join(other.Ready(), stop()))
		view.SetDown(true)
		kit.Is(t, in.Run(t.Context(), serveUntilStopped), memstore.ErrDown)
	})
}

// An instance that has been replaced waits for the store for as long as it takes.
func TestReplacedInstanceOutlastsAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := memstore.New()
		view := store.View()
		old := newInstance(stream.Remote{Store: view})
		old.Options.Events.TakenOver = func(bool) { view.SetDown(true) }
		view.Inject(memstore.Latency(time.Millisecond))
		stopOld := runInBackground(old, serveUntilStopped)
		time.Sleep(time.Second)
		stopNext := runInBackground(newInstance(stream.Remote{Store: store, Rank: 1}), serveUntilStopped)
		time.Sleep(time.Hour)
		kit.Is(t, old.Metrics().Standby.Err, memstore.ErrDown)
		kit.Check(t, stopNext())
		view.SetDown(false)
		time.Sleep(5 * time.Second)
		kit.Check(t, errors.Join(old.Ready(), stopOld()))
	})
}

// brokenStore fails each read with an error whose methods panic.
type brokenStore struct{ *memstore.Store }

func (brokenStore) Get(context.Context, string) ([]byte, error) { return nil, (*fs.PathError)(nil) }

// An error whose methods panic is returned like any other, be it from the function or from the store.
func TestInstanceAndANilPointerAsError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := memstore.New()
		ctx, stop := context.WithCancel(t.Context())
		err := newInstance(stream.Remote{Store: store}).Run(ctx, func(context.Context, *stream.Engine) error {
			stop()
			return (*fs.PathError)(nil)
		})
		kit.Contains(t, err.Error(), "a nil *fs.PathError")

		err = newInstance(stream.Remote{Store: brokenStore{store}}).Run(t.Context(), serveUntilStopped)
		kit.Contains(t, err.Error(), "a nil *fs.PathError")
	})
}
