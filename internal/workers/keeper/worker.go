package keeper

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// Worker implements stream.Queue on a keeper. Its four goroutines watch the session, renew leases (worker_renew.go), send
// acknowledgements (worker_ack.go) and declare its kinds (call_kinds.go). Each call of Run has one more, which takes its jobs
// (worker_run.go).
type Worker struct {
	client  *Client
	id      string
	config  stream.QueueConfig
	life    *client.QueueLife
	backoff client.JobBackoff
	gauge   takeGauge

	ctx  context.Context // ends its goroutines
	stop context.CancelFunc
	// serving ends with the reason why the worker will get no further job.
	serving context.Context
	giveUp  context.CancelCauseFunc
	// lost ends with an error of ErrLost. No acknowledgement is waited for then.
	lost       context.Context
	lose       context.CancelCauseFunc
	goroutines sync.WaitGroup
	closed     chan struct{}
	renewNow   chan struct{}
	sendNow    chan struct{}
	declareNow chan struct{}
	callbacks  usercode.Queue // runs OnCommit for the accepts of Run
	isFailing  atomic.Bool    // a failure has been logged, and no recovery yet
	rejoins    atomic.Int64   // how often it has opened its session again
	hasJoined  atomic.Bool    // a keeper has opened a session for it

	defersSettings atomic.Bool // see backend.Opening

	mu struct {
		sync.Mutex
		leases      map[*heldJob]struct{} // that the keeper may hold for this worker
		unsent      []*heldJob            // their acknowledgements wait for the next call
		unanswered  []int64               // see ackCall
		unconfirmed int                   // acknowledgements and numbers, sent or not
		unreported  int                   // confirmed accepts whose OnCommit has not returned
		takes       int                   // calls of take that are running
		changed     chans.Change          // see awaitState
		refusal     error                 // why the last keeper has refused it; nil once one has served it
		interrupts  int                   // counts the keeper's notices of cancelled jobs
		declared    declaration
		keeperHas   int64 // the last version of declared that a keeper has confirmed
		renewal     alarm
		expiry      alarm
	}
}

// NewWorker opens a queue through its keeper, and returns a worker of it. If the keeper has another version, the worker opens the
// queue later. A program must get as far as Run, because on Kafka only that lets it replace an older keeper.
func (c *Client) NewWorker(ctx context.Context, config stream.QueueConfig, opening backend.Opening) (*Worker, error) {
	if err := config.Validate(); err != nil {
		return nil, err
	}
	client.QueueFields{
		Workers: &config.Workers, MaxAttempts: &config.MaxAttempts,
		Lease: &config.Lease, MaxRunTime: &config.MaxRunTime, DrainTimeout: &config.DrainTimeout,
	}.SetDefaults()
	config.Topics = slices.Clone(config.Topics)
	config.Interceptors = slices.Clone(config.Interceptors)

	w := &Worker{
		client: c, id: newWorkerID(), config: config, life: client.NewQueueLife(),
		backoff: client.JobBackoff{Custom: config.Backoff, Logger: c.logger, Queue: config.Group},
		closed:  make(chan struct{}), renewNow: make(chan struct{}, 1), sendNow: make(chan struct{}, 1),
		declareNow: make(chan struct{}, 1),
	}
	w.defersSettings.Store(opening.DefersSettings)
	if err := w.join(ctx); err != nil {
		return nil, err
	}
	c.countWorker(&config, 1)
	w.mu.leases = map[*heldJob]struct{}{}
	w.mu.renewal.ring = func() { chans.Signal(w.renewNow) }
	w.mu.expiry.ring = w.expireLeases
	w.ctx, w.stop = context.WithCancel(context.Background())
	w.serving, w.giveUp = context.WithCancelCause(context.Background())
	w.lost, w.lose = context.WithCancelCause(context.Background())
	w.goroutines.Go(w.watch)
	w.goroutines.Go(func() { w.whenSignalled(w.renewNow, w.renewLeases) })
	w.goroutines.Go(func() { w.whenSignalled(w.sendNow, w.sendAcks) })
	w.goroutines.Go(func() { w.whenSignalled(w.declareNow, func() error { return w.sendKinds(w.ctx) }) })
	if opening.Opened != nil {
		opening.Opened(w.declare)
	}
	return w, nil
}

// join opens the first session, unless the keeper refuses the worker's version.
func (w *Worker) join(ctx context.Context) error {
	isRefused := false
	err := w.client.write(ctx, w.config.Group, w.openCall(false), func(s stall) bool {
		isRefused = w.noteRefusal(s.cause)
		return !isRefused && w.client.isBrief(s)
	})
	if isRefused {
		return nil
	}
	w.hasJoined.Store(err == nil)
	return err
}

// DrainTimeout returns the configured DrainTimeout, or its default.
func (w *Worker) DrainTimeout() time.Duration { return w.config.DrainTimeout }

func (w *Worker) openCall(rejoins bool) *openCall {
	w.mu.Lock()
	defer w.mu.Unlock()
	rejoins = rejoins && w.hasJoined.Load() // the first session may have to create the queue
	return &openCall{
		worker: w.id, rejoins: rejoins, defersSettings: w.defersSettings.Load(), config: w.config, settings: settingsOf(&w.config),
		declared: w.mu.declared,
	}
}

// inSession runs a call that needs the session. If the keeper has lost the session, it reopens the session and repeats the call.
func (w *Worker) inSession(ctx context.Context, send func() error) error {
	if err := send(); !errors.Is(err, kafka.ErrUnknownMember) {
		return err
	}
	err := w.client.read(ctx, w.config.Group, w.openCall(true))
	if errors.Is(err, kafka.ErrUnknownGroup) {
		// A new queue would run all records of its topics again.
		w.giveUp(fmt.Errorf("%w; it was deleted, or the server has lost its data", err))
	}
	if err != nil {
		return err
	}
	w.hasJoined.Store(true)
	w.rejoins.Add(1)
	w.noteRecovery()         // send may wait long for its reply
	chans.Signal(w.renewNow) // the leases become the new session's
	return send()
}

func (w *Worker) tryInSession(ctx context.Context, request call) error {
	return w.inSession(ctx, func() error { return w.client.try(ctx, w.config.Group, request) })
}

// persist calls step until it succeeds or ctx ends. It returns the last failure that ctx has not caused.
func (w *Worker) persist(ctx context.Context, step func() error) (failure error) {
	rejoins := w.rejoins.Load()
	for failures := 1; ctx.Err() == nil; failures++ {
		err := step()
		if err == nil {
			if failures > 1 {
				w.noteRecovery()
			}
			return nil
		}
		if ctx.Err() != nil {
			break
		}
		failure = kafka.Certain(err)
		if errors.Is(failure, ErrLost) {
			w.giveUp(failure)
			w.lose(failure)
		}
		if now := w.rejoins.Load(); now != rejoins { // the earlier failures were those of another session
			rejoins = now
			failures = 1
		}
		isHandover := failures == 1 && errors.Is(err, ErrAway) // the next keeper may be there already
		if !w.noteRefusal(failure) && !isHandover && !w.isFailing.Swap(true) {
			w.client.logger.Warn("cannot work on the queue; will retry", "queue", w.config.Group, "error", failure)
		}
		chans.Sleep(ctx, retryBackoff.After(failures))
	}
	return failure
}

// noteRefusal reports whether err is a refusal of the worker's version. It logs that once, even after another failure, since it
// is the one that says what to do. It takes mu.
func (w *Worker) noteRefusal(err error) bool {
	if !isRefusal(err) {
		return false
	}
	if earlier := w.swapRefusal(err); earlier != err {
		w.client.logger.Warn("this instance takes no job until the queue has a keeper of its version", "queue", w.config.Group, "error", err)
	}
	return true
}

func (w *Worker) swapRefusal(err error) (earlier error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	earlier, w.mu.refusal = w.mu.refusal, err
	w.mu.changed.Broadcast()
	return earlier
}

func (w *Worker) noteRecovery() {
	wasRefused := w.swapRefusal(nil) != nil
	if wasFailing := w.isFailing.Swap(false); wasFailing || wasRefused {
		w.client.logger.Info("the queue works again", "queue", w.config.Group)
	}
}

// whenSignalled calls step after each signal, and retries it until it succeeds. It returns when the worker stops.
func (w *Worker) whenSignalled(signals chan struct{}, step func() error) {
	for {
		select {
		case <-signals:
			_ = w.persist(w.ctx, step) // it has logged the failure
		case <-w.ctx.Done():
			return
		}
	}
}

// watch keeps the session alive, and has the leases renewed when a job may have been cancelled.
func (w *Worker) watch() {
	for w.ctx.Err() == nil {
		_ = w.persist(w.ctx, func() error {
			watch := watchCall{worker: w.id}
			err := w.tryInSession(w.ctx, &watch)
			if watch.isInterrupted || errors.Is(err, kafka.ErrOutcomeUnknown) {
				w.mu.Lock()
				w.mu.interrupts++
				w.mu.Unlock()
				chans.Signal(w.renewNow)
			}
			return err
		})
	}
}

// take waits for up to maxJobs jobs, through any outage. r is nil for Receive. Errors: kafka.ErrClosed, ErrUnknownGroup; ctx's.
func (w *Worker) take(ctx context.Context, maxJobs int, r *run) (leases []*heldJob, err error) {
	w.count(&w.mu.takes, 1)
	defer w.count(&w.mu.takes, -1)
	taking, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(w.serving, cancel)()

	var failure error
	for len(leases) == 0 && taking.Err() == nil && w.serving.Err() == nil {
		failure = w.persist(taking, func() (err error) {
			leases, err = w.takeOnce(taking, maxJobs, r)
			return err
		})
	}
	switch {
	case len(leases) > 0:
		return leases, nil
	case w.life.IsClosing():
		return nil, kafka.ErrClosed
	case w.serving.Err() != nil:
		return nil, context.Cause(w.serving)
	case failure != nil:
		return nil, fmt.Errorf("%w; records are held back: %v", kafka.ContextError(ctx), failure)
	}
	return nil, kafka.ContextError(ctx)
}

// count adds change to a field of w.mu, and wakes awaitState. It takes mu.
func (w *Worker) count(field *int, change int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	*field += change
	w.mu.changed.Broadcast()
}

func (w *Worker) takeOnce(ctx context.Context, maxJobs int, r *run) ([]*heldJob, error) {
	if w.defersSettings.Load() {
		if err := w.tryInSession(ctx, &adoptCall{worker: w.id}); err != nil {
			return nil, err
		}
		w.defersSettings.Store(false)
	}
	if err := w.sendKinds(ctx); err != nil {
		return nil, err
	}

	w.mu.Lock()
	interrupts := w.mu.interrupts
	w.mu.Unlock()
	take := takeCall{worker: w.id, number: randomNumber(), maxJobs: maxJobs, needsWholeLease: r == nil}
	sent := time.Now()
	err := w.sendTake(ctx, &take, sent)

	w.mu.Lock()
	defer w.mu.Unlock()
	if errors.Is(err, kafka.ErrOutcomeUnknown) {
		w.mu.unanswered = append(w.mu.unanswered, take.number)
		w.mu.unconfirmed++
		chans.Signal(w.sendNow)
	}
	if err != nil || len(take.jobs) == 0 {
		return nil, err
	}
	if w.mu.interrupts != interrupts { // the notice may have overtaken its job
		chans.Signal(w.renewNow)
	}
	return w.addLeases(&take, sent, r), nil
}

// Receive implements stream.Queue.
func (w *Worker) Receive(ctx context.Context, max int) ([]*stream.Delivery, error) {
	leases, err := w.take(usercode.OrBackground(ctx), client.PollLimit(max), nil)
	if err != nil {
		return nil, err
	}
	deliveries := make([]*stream.Delivery, len(leases))
	for i, l := range leases {
		deliveries[i] = l.takeDelivery()
	}
	w.interceptConsume(deliveries...)
	return deliveries, nil
}

func (w *Worker) interceptConsume(deliveries ...*stream.Delivery) {
	recordOf := func(d *stream.Delivery) *stream.Record { return &d.Record }
	client.InterceptDeliveries(w.client.logger, w.config.Interceptors, deliveries, recordOf, internals.Locate)
}

// awaitState waits until isReached, which runs with mu held, reports true. It asks again after each broadcast of mu.changed.
func (w *Worker) awaitState(ctx context.Context, isReached func() bool) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	for !isReached() {
		if err := kafka.ContextError(ctx); err != nil {
			return err
		}
		changed := w.mu.changed.Next()
		w.mu.Unlock()
		_ = chans.Await(ctx, changed) // the loop looks at ctx
		w.mu.Lock()
	}
	return nil
}

// leaveTime is how long Close still tries to return jobs and to end the session after its context has ended. If that fails, the
// leases and the session expire by themselves.
const leaveTime = time.Second

// Close implements stream.Queue.
func (w *Worker) Close(ctx context.Context) error {
	ctx = usercode.OrBackground(ctx)
	first := w.life.BeginClose()
	w.giveUp(kafka.ErrClosed)
	defer context.AfterFunc(ctx, w.life.Abort)()
	if !first {
		<-w.closed
		return nil
	}
	defer close(w.closed)
	w.life.AwaitRuns()
	w.client.countWorker(&w.config, -1)
	_ = w.awaitState(context.Background(), func() bool { return w.mu.takes == 0 }) // giveUp has ended them
	err := w.drain(w.life.Aborted, func(*heldJob) bool { return true })

	last, cancel := context.WithTimeout(context.Background(), leaveTime)
	defer cancel()
	_ = w.awaitState(last, func() bool { return w.mu.unconfirmed == 0 })
	w.stop()
	w.goroutines.Wait()
	_ = w.client.try(last, w.config.Group, &leaveCall{worker: w.id})

	w.mu.Lock()
	defer w.mu.Unlock()
	clear(w.mu.leases)
	w.mu.renewal.clear()
	w.mu.expiry.clear()
	return err
}
