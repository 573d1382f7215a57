// Package streamtest gives tests an engine: in memory, opened in a millisecond, closed when the test ends, and in
// virtual time if the test wants that.
//
// New is for ordinary tests. Run is for tests about time: fn runs in a testing/synctest bubble, in which waiting costs
// nothing, so a test of an hour's timeout takes a microsecond and is exact. In a bubble use t.Context, channels and
// time.Sleep freely; t.Run, t.Parallel and goroutines that outlive fn are not possible (see package synctest).
//
// It is the engine that programs open with stream.Open, with another file system below it: what passes here behaves the
// same on a disk, except that nothing survives and that a sync costs nothing.
package streamtest

import (
	"log/slog"
	"testing"
	"testing/synctest"

	"github.com/runnelmq/runnel/internal/vfs"
	"github.com/runnelmq/runnel/stream"
)

// Option changes how the engine is opened.
type Option func(*config)

type config struct{ o stream.Options }

// WithOptions opens the engine with these options. Options.FS is not used: the engine lives in memory.
func WithOptions(o stream.Options) Option { return func(c *config) { c.o = o } }

// New returns an in-memory engine. The engine and its open producers and consumers are closed when the test and its
// subtests finish. An error from that Close fails the test. Closing it earlier is fine. It logs to the test's output
// unless Options.Logger is set.
func New(t testing.TB, opts ...Option) *stream.Engine {
	t.Helper()
	o := engineOptions(opts)
	if o.Logger == nil {
		o.Logger = slog.New(slog.NewTextHandler(t.Output(), nil))
	}
	m := &machine{o: o}
	eng, err := m.boot(vfs.NewSim(0))
	if err != nil {
		t.Fatalf("open an engine in memory: %v", err)
	}
	t.Cleanup(func() {
		if err := m.shutDown(); err != nil {
			t.Errorf("close the engine: %v", err)
		}
	})
	return eng
}

// engineOptions applies opts.
func engineOptions(opts []Option) stream.Options {
	var c config
	for _, o := range opts {
		o(&c)
	}
	return c.o
}

// Run calls fn in a testing/synctest bubble with a new engine. It returns after fn has returned, the engine is closed
// and every goroutine of the bubble has ended.
func Run(t *testing.T, fn func(t *testing.T, eng *stream.Engine), opts ...Option) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		t.Helper()
		fn(t, New(t, opts...))
	})
}
