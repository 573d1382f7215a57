package stream

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
)

// Instance is one process of a service with a remote copy. It is the writer at some times, and a standby at others. Its methods are
// safe for concurrent use, also before Run. Do not copy it, or change its fields during Run.
type Instance struct {
	// Dir and Options are passed to OpenContext. With Options.Remote, a LockTimeout of 0 means that the instance stands by
	// without a time limit.
	Dir     string
	Options Options

	mu struct {
		sync.Mutex
		isRunning bool
		engine    *Engine         // nil while it stands by
		serving   context.Context // the context of serve; set together with engine
		currentAt time.Time       // when the standby was last up to date with the copy, or else when it started
		err       error           // the error of the standby's last attempt to catch up
	}
}

// Run stands by until this instance is the writer, and then calls serve with the open engine. The context of serve ends with ctx,
// or when another instance takes over. In a handover, serve then has Options.CloseTimeout to return while the engine is still
// open. Run closes the engine. After a takeover Run stands by again, so that this instance can take over if the new release
// fails. It then calls serve again, with a new engine.
//
// Run returns when ctx has ended, or when serve returns without a takeover. The end of the context does not count as an error,
// even if serve returns the context's error. Errors: those of OpenContext, serve and Engine.Close; ErrInvalidConfig if Run is
// running already.
func (in *Instance) Run(ctx context.Context, serve func(context.Context, *Engine) error) error {
	ctx = usercode.OrBackground(ctx)
	if serve == nil {
		return fmt.Errorf("%w: the function to serve with is nil", kafka.ErrInvalidConfig)
	}
	if !in.setRunning(true) {
		return fmt.Errorf("%w: the instance is running already", kafka.ErrInvalidConfig)
	}
	defer in.setRunning(false)

	o := in.Options
	if o.Remote != nil {
		o.LockTimeout = cmp.Or(o.LockTimeout, math.MaxInt64)
	}
	hidden.Of(&o).ReportStandby = in.noteStandby
	for {
		isTakenOver, err := in.runTerm(ctx, o, serve)
		if !isTakenOver || ctx.Err() != nil {
			return err
		}
		if err != nil {
			client.LoggerOrDefault(o.Logger).Warn("standing by again after a takeover", "error", err)
		}
		hidden.Of(&o).OutlastsOutages = true // the settings have worked, and the outage may be why it was replaced
	}
}

// setRunning records whether Run is running, and reports whether the state has changed.
func (in *Instance) setRunning(isRunning bool) bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.mu.isRunning == isRunning {
		return false
	}
	in.mu.isRunning = isRunning
	in.mu.currentAt = time.Now()
	in.mu.err = nil
	return true
}

func (in *Instance) noteStandby(err error) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.mu.err = err
	if err == nil {
		in.mu.currentAt = time.Now()
	}
}

// runTerm opens the engine, serves with it, and closes it.
func (in *Instance) runTerm(ctx context.Context, o Options, serve func(context.Context, *Engine) error) (isTakenOver bool, err error) {
	serving, stop := context.WithCancel(ctx)
	defer stop()
	hidden.Of(&o).Resign = stop
	eng, err := OpenContext(ctx, in.Dir, &o)
	if err != nil {
		if ctx.Err() != nil {
			return false, nil
		}
		return false, err
	}

	in.setEngine(eng, serving)
	defer in.setEngine(nil, nil)
	defer func() {
		stop()
		isTakenOver = eng.isReplaced()
		err = errors.Join(err, eng.Close())
	}()
	err = usercode.SafeError(serve(serving, eng))
	isStopped := serving.Err() != nil && errors.Is(err, serving.Err())
	if isStopped || (eng.isReplaced() && errors.Is(err, kafka.ErrClosed)) {
		err = nil
	}
	return false, err
}

func (in *Instance) setEngine(eng *Engine, serving context.Context) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.mu.engine = eng
	in.mu.serving = serving
	in.mu.currentAt = time.Now()
	in.mu.err = nil
}

var (
	errStandingBy = errors.New("starting or standing by")
	errStopping   = errors.New("stopping")
)

// Ready returns nil while this instance should receive clients, and otherwise an error that says why not. An instance is ready
// from the call of serve until the context of serve ends. With Remote.Sync and a standby, it is also not ready while the store
// has not confirmed it as the writer for four fifths of Remote.Lease. A full or failed disk does not affect readiness; see
// Admin.Health.
func (in *Instance) Ready() error {
	in.mu.Lock()
	eng, serving := in.mu.engine, in.mu.serving
	in.mu.Unlock()
	switch {
	case eng == nil:
		return errStandingBy
	case serving.Err() != nil || chans.IsClosed(eng.closing):
		return errStopping
	}
	return context.Cause(eng.b.Remote.WhileReady())
}

// ServeHTTP answers a readiness probe: with the status 200 if Ready returns nil, and otherwise with 503.
func (in *Instance) ServeHTTP(w http.ResponseWriter, _ *http.Request) {
	if err := in.Ready(); err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	_, _ = io.WriteString(w, "serving\n") // the prober has gone
}

// Metrics returns the engine's metrics while the engine is open. While Run stands by, the only figure that is set is
// Metrics.Standby. The counters restart with each new engine.
func (in *Instance) Metrics() Metrics {
	in.mu.Lock()
	eng, isRunning := in.mu.engine, in.mu.isRunning
	standby := StandbyMetrics{Lag: time.Since(in.mu.currentAt), Err: in.mu.err}
	in.mu.Unlock()
	if eng != nil && !chans.IsClosed(eng.closing) { // the metrics of a closed engine would raise an alert
		return eng.Metrics()
	}
	m := Metrics{At: time.Now()}
	hidden.Of(&m).Known = new(backend.KnownMetrics)
	if isRunning && eng == nil && in.Options.Remote != nil {
		m.Standby = &standby
	}
	return m
}

// StandbyMetrics describes an Instance while it is a standby.
type StandbyMetrics struct {
	// Lag is the time since the standby was last up to date with the remote copy, or else since it started. Normally it stays
	// below two seconds.
	Lag time.Duration
	// Err is the error of the standby's last attempt to catch up, or nil.
	Err error
}
