package processor

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/cache"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/stream"
)

// Processor is state.Processor.
type Processor struct {
	client stream.Client
	admin  stream.Admin
	config Config
	logger *slog.Logger
	// isRemote says that each question to admin costs a request.
	isRemote bool
	// isEmbedded says that the client is an engine. Both are false for a client that hides what it is.
	isEmbedded bool
	// wall returns the wall clock in ms. On an engine it is the one that stamps the records.
	wall func() int64
	// latestWall returns the latest time that the engine's wall clock is known to have shown. On a cluster it returns form.None.
	latestWall func() int64
	// Disk, if a test sets it before Run, replaces the file system of Config.Dir.
	Disk vfs.FS

	mu struct {
		sync.Mutex
		changed  chans.Change // of the fields below
		handlers handlers
		mistakes []error
		run      *run  // nil: Run is not running
		ended    error // the error that Run has returned
		status
	}
}

// status is what a call of Run shows to other goroutines.
type status struct {
	sender stream.Producer             // nil until the topics exist
	inputs map[string]stream.TopicInfo // by name; it is replaced, and never changed

	state         cache.Cache // nil while it is loading
	lookups       cache.Cache // nil while they are loading, or if there are none
	lookupsServed int64       // see lookups.ask
	checkpoint    form.Checkpoint
	committed     int64 // the number of the checkpoint that state is about to reach, if that is higher
	purged        int64 // the checkpoint's Erasures when the caches were last purged

	isOwner, isStandby bool  // both are false while an election is open
	term               *term // nil unless it takes calls
	fired              int64

	stateLeft, lookupsLeft  int64
	heldInputs, heldLookups []stream.TopicPartition
	unhandled               []string
	stuck                   stuckReport
	failure, lookupsFailure error
}

// New returns a processor that does nothing before Run.
func New(c stream.Client, config Config) *Processor {
	p := &Processor{
		client: c, admin: c.Admin(), config: config, isRemote: internals.ClusterOf(c) != nil,
		logger:     client.RateLimitedLogger(config.Logger).With("processor", config.Name),
		wall:       func() int64 { return time.Now().UnixMilli() },
		latestWall: func() int64 { return form.None },
	}
	if engine := internals.EngineOf(c); engine != nil {
		p.isEmbedded = true
		p.wall = internals.Broker(engine).NowMillis
		p.latestWall = internals.Broker(engine).LatestMillis
	}
	p.mu.handlers = handlers{inputs: map[string]Decoder{}, lookups: map[string]bool{}}
	p.mu.checkpoint = form.Empty()
	return p
}

// publish changes the status, and wakes the callers that wait for it.
func (p *Processor) publish(change func(s *status)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	change(&p.mu.status)
	p.mu.changed.Broadcast()
}

// run is one call of Run. Only that goroutine, or the committer in its place, uses the fields after the blank line.
type run struct {
	*Processor
	handlers handlers
	dir      *directory
	lookups  *lookups      // nil if there are none
	erased   chan struct{} // signals the purger

	store        *store
	follower     *follower           // nil: the next load makes one
	failedBuilds int                 // of the cache from an empty one, in a row
	outputs      map[string]*absence // by the topics that are expected to exist
	awaitedWall  struct {            // see blameWallClock
		latest int64
		since  time.Time
	}
}

var errExited = errors.New("a handler has ended the goroutine of Run")

// Run is state.Processor.Run.
func (p *Processor) Run(ctx context.Context) (err error) {
	r, err := p.beginRun()
	if err != nil {
		p.logger.Error("processor does not run", "error", err) // go p.Run(ctx) drops the error
		return err
	}
	instances := internals.ProcessorsOf(p.client)
	instances.Add(p.config.Name, p)

	err = errExited
	defer func() {
		if ctx.Err() != nil || errors.Is(err, stream.ErrClosed) {
			instances.Remove(p.config.Name, p)
		} else {
			p.logger.Error("processor has stopped", "error", err)
		}
		p.endRun(err)
	}()
	return r.run(ctx)
}

func (p *Processor) beginRun() (*run, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.run != nil {
		return nil, Invalid("processor %s is running already; each instance needs a call of New", p.config.Name)
	}
	defer p.mu.changed.Broadcast()
	if p.mu.ended = errors.Join(p.mu.mistakes...); p.mu.ended != nil {
		return nil, p.mu.ended
	}
	r := &run{Processor: p, handlers: p.mu.handlers.clone(), erased: make(chan struct{}, 1), outputs: map[string]*absence{}}
	if len(r.handlers.lookups) > 0 {
		r.lookups = &lookups{run: r}
	}
	p.mu.run = r
	return r, nil
}

func (p *Processor) endRun(err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.run = nil
	p.mu.ended = err
	p.mu.status = status{checkpoint: p.mu.checkpoint}
	p.mu.changed.Broadcast()
}

func (r *run) run(outer context.Context) (err error) {
	if r.dir, err = r.openDirectory(outer); err != nil {
		return err
	}
	defer r.dir.close()
	r.store = &store{run: r}

	ctx, stop := context.WithCancelCause(outer)
	var background sync.WaitGroup
	defer func() {
		stop(nil)
		r.closeFollower()
		r.store.close() // which ends a purge
		background.Wait()
		r.closeSender()
	}()
	background.Go(func() { r.purgeAfterErasures(ctx) })
	if r.lookups != nil {
		background.Go(func() { stop(r.retry(ctx, &r.mu.lookupsFailure, r.lookups.follow)) })
	}

	stop(r.retry(ctx, &r.mu.failure, r.runElection))
	if outer.Err() != nil {
		return outer.Err()
	}
	return context.Cause(ctx)
}

// runElection takes part in one election, until the instance has lost its place in the group or cannot continue as the owner.
func (r *run) runElection(outer context.Context) error {
	if err := r.prepareTopics(outer); err != nil {
		return err
	}
	e, err := r.joinElection(outer)
	if err != nil {
		return err
	}
	defer e.leave()
	ctx, stop := endingWith(outer, e.ctx)
	defer stop()

	untilWon, stopStanding := endingWith(ctx, e.won)
	defer stopStanding()
	err = r.retry(untilWon, &r.mu.failure, r.standBy)
	if ctx.Err() == nil && e.won.Err() != nil {
		err = r.own(ctx, e)
	}
	if e.ctx.Err() != nil {
		return context.Cause(e.ctx)
	}
	return err
}

var retryBackoff = kafka.Backoff{First: 100 * time.Millisecond, Longest: 10 * time.Second}

// failureMemory is how long work must go well before its earlier failures no longer lengthen a backoff.
const failureMemory = time.Minute

// retry calls work again and again, until ctx ends or an error is permanent. It keeps the last error in failure, a field of the status.
func (r *run) retry(ctx context.Context, failure *error, work func(context.Context) error) error {
	for failures := 1; ; failures++ {
		began := time.Now()
		err := work(ctx)
		switch {
		case ctx.Err() != nil:
			return context.Cause(ctx)
		case isPermanent(err):
			return err
		case errors.Is(err, errNotOwner):
			r.logger.Info("processor joins the election again", "cause", err)
		default:
			r.logger.Warn("processor cannot work for now, and will try again", "error", err)
			r.publish(func(*status) { *failure = err })
		}
		if time.Since(began) > failureMemory {
			failures = 1
		}
		chans.Sleep(ctx, retryBackoff.After(failures))
	}
}

// isPermanent reports whether an error needs an operator or another program.
func isPermanent(err error) bool {
	return isAny(err,
		ErrPosition, stream.ErrClosed, stream.ErrReadOnly, stream.ErrCorrupt, stream.ErrUnsupported, stream.ErrInvalidConfig,
		stream.ErrInvalidTopic, stream.ErrInvalidPartitions, stream.ErrTopicExists, stream.ErrInconsistentProtocol,
		kafka.ErrAccessDenied, kafka.ErrTxnTimeout, errNoLookup)
}

func isAny(err error, kinds ...error) bool {
	return slices.ContainsFunc(kinds, func(kind error) bool { return errors.Is(err, kind) })
}

// endingWith returns a child of ctx that also ends when other does, with the same cause.
func endingWith(ctx, other context.Context) (context.Context, func()) {
	child, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(other, func() { cancel(context.Cause(other)) })
	return child, func() {
		stop()
		cancel(nil)
	}
}

// stopTimeout limits each thing that a processor still does after its context has ended: the last commit, and closing its clients.
const stopTimeout = 10 * time.Second

// closeClient closes a producer or a consumer. Its error does not matter, because neither has anything left to commit.
func closeClient(c interface{ Close(context.Context) error }) {
	ctx, cancel := context.WithTimeout(context.Background(), stopTimeout)
	defer cancel()
	_ = c.Close(ctx)
}

func about(subject string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s: %w", subject, err)
}
