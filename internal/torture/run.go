package torture

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/intercept"
	"github.com/runnelmq/runnel/internal/torture/plan"
	"github.com/runnelmq/runnel/internal/torture/verdict"
	"github.com/runnelmq/runnel/internal/witness"
	"github.com/runnelmq/runnel/stream"
)

// run is one engine, and the instances of the service on it.
type run struct {
	config   *Config
	clock    *clock
	ports    *ports
	baseline *baseline   // nil in a clean run
	fault    *plan.Fault // the same

	ctx     context.Context // ends with the run, and its cause is any error of the run itself
	fail    context.CancelCauseFunc
	engine  *engine
	service Service
	began   time.Time

	preparing chans.Mutex    // held by prepareGroups, before mu
	clearing  sync.WaitGroup // counts the instances that are not cleared yet

	mu sync.Mutex // guards all that follows, the instances and the events
	observations
	events  []*verdict.Event
	counter *plan.Counter
	status  status
	phase   phase
	victim  *Instance // of the fault
	misfire error     // why a fault that has begun does not count

	instances   []*Instance
	orphans     orphans
	exitsInARow int // since the last new commit
	lastExit    error
	rereading   rereading // since the last new commit
	// isReading says that an instance has fetched since the last crash. Until then, a rest only means that the service is starting.
	isReading bool

	lastActive time.Duration  // by the clock
	activities int            // counts the calls of noteActivity
	changes    int            // counts what may have changed the status
	lastCommit *verdict.Event // the last OffsetCommit
}

// observations are what a run notes for the campaign, beside its events and steps.
type observations struct {
	delivered    map[stream.TopicPartition]int64 // the offset after the last record that a Fetch has got
	lowestWanted map[stream.TopicPartition]int64 // the lowest offset that a Fetch has asked for
	group        string                          // that reads the input; "" while it is not known
	groups       []string                        // all that the service has used
	hasConnected bool                            // some instance has sent a request
	traffic      *traffic
	delays
}

// delays are the longest rests that a service has ended by itself.
type delays struct {
	commitDelay time.Duration // with a commit
	writeDelay  time.Duration // with a record of the output, or a call of Do
}

// phase says how far the fault of a run is.
type phase int8

const (
	beforeFault phase = iota
	inFault
	afterFault
)

// result is what a run has shown.
type result struct {
	verdict.Run
	observations
	steps     plan.Steps
	committed map[stream.TopicPartition]int64
	hasFired  bool
	misfire   error
	lastExit  error

	inputEnds map[stream.TopicPartition]int64
	evidence  witness.Evidence
	// isLeaking says that an instance has not returned although its context has ended.
	isLeaking bool
	// wasHasty says that the run has aborted a transaction which the service then wanted to commit.
	wasHasty bool
}

// execute makes one run. Without a baseline and a fault, it is a clean run.
func (c *campaign) execute(ctx context.Context, b *baseline, fault *plan.Fault) (*result, error) {
	res, err := c.executeOnce(ctx, b, fault)
	if err == nil && res.wasHasty { // the next run is patient
		return c.executeOnce(ctx, b, fault)
	}
	return res, err
}

func (c *campaign) executeOnce(ctx context.Context, b *baseline, fault *plan.Fault) (_ *result, err error) {
	r := &run{
		config: &c.config, clock: &c.clock, ports: &c.ports, baseline: b, fault: fault, preparing: make(chans.Mutex, 1),
		delivered: map[stream.TopicPartition]int64{}, group: c.config.Group, counter: plan.NewCounter(),
	}
	r.traffic = newTraffic()
	r.lowestWanted = map[stream.TopicPartition]int64{}
	r.orphans = orphans{needsTime: &c.orphansNeedTime, isPatient: c.orphansNeedTime.Load()}
	if b != nil {
		r.counter.Unacknowledged = slices.Clone(b.Steps.Unacknowledged)
	}
	r.ctx, r.fail = context.WithCancelCause(ctx)
	defer r.fail(nil)

	if r.engine, err = openEngine(r.ctx, r.config, newInput(r.config, fault)); err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, r.engine.Close()) }()

	if r.service, err = c.config.NewService(); err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, r.service.Close()) }()
	if err := c.prepare(r.ctx, r.service); err != nil {
		return nil, err
	}
	r.began, r.lastActive = time.Now(), c.clock.now()
	if b == nil {
		defer c.cleanProgress.watch(r)()
	}
	end, err := r.supervise()
	r.countExchanges()
	isLeaking := !r.stop()
	if err != nil {
		return nil, err
	}
	if _, err := r.abortOrphans(); err != nil {
		return nil, err
	}
	return r.conclude(end, isLeaking)
}

// living returns the instances that have not crashed. mu is held.
func (r *run) living() (alive []*Instance) {
	for _, in := range r.instances {
		if in.isAlive() {
			alive = append(alive, in)
		}
	}
	return alive
}

// returnTime is how long a crashed instance is given to return. Until then it may hold a port or a file that its successor needs.
const returnTime = 10 * time.Second

// haveAllGone reports whether all instances have crashed, and nothing of them is in the way of a successor. mu is held.
func (r *run) haveAllGone() bool {
	return !slices.ContainsFunc(r.instances, func(in *Instance) bool {
		return !in.isCleared || (!in.hasReturned && r.clock.now() < in.clearedAt+returnTime)
	})
}

// restartDelay is the pause before a start, for each exit in a row but the first.
const restartDelay = 100 * time.Millisecond

// startIfDown starts an instance if there is none.
func (r *run) startIfDown() error {
	r.mu.Lock()
	isDue := r.haveAllGone()
	if isDue && r.exitsInARow > 1 {
		last := r.instances[len(r.instances)-1]
		isDue = r.clock.now() >= last.clearedAt+time.Duration(r.exitsInARow-1)*restartDelay
	}
	r.mu.Unlock()
	if !isDue {
		return nil
	}
	_, err := r.start(false)
	return err
}

// stop ends all instances, and reports whether they have returned.
func (r *run) stop() (haveReturned bool) {
	for isDone := false; !isDone; {
		r.mu.Lock()
		for _, in := range r.instances { // a fault may start one more until its own instance is cleared
			in.cancel()
		}
		isDone = r.haveAllGone()
		haveReturned = !slices.ContainsFunc(r.instances, func(in *Instance) bool { return !in.hasReturned })
		r.mu.Unlock()
		if !isDone {
			time.Sleep(tick)
		}
	}
	r.clearing.Wait()
	for _, in := range r.instances {
		in.closeTaps()
	}
	return haveReturned
}

// conclude returns the result of a run whose instances have stopped.
func (r *run) conclude(end verdict.Ending, isLeaking bool) (*result, error) {
	s, err := r.readStatus()
	if err != nil {
		return nil, err
	}
	var checkErr error
	if r.config.HasCheck && end != verdict.EndPassed {
		var hasEnded bool
		if hasEnded, checkErr = r.check(s.output, r.config.Patience); !hasEnded {
			tooSlow := fmt.Errorf("%s has not ended in %v", r.config.Spell(verdict.SettingCheck), r.config.Patience)
			return nil, cmp.Or(context.Cause(r.ctx), tooSlow)
		}
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	res := &result{
		Events: r.events, Output: s.output, HasCommitted: s.hasCommitted, Ending: end, CheckErr: checkErr,
		observations: r.observations, steps: r.counter.Steps, committed: s.committed,
		hasFired: r.phase != beforeFault && r.misfire == nil, misfire: r.misfire, lastExit: r.lastExit,
		inputEnds: r.engine.inputEnds, evidence: r.engine.broker.Injection.Witness.Evidence(), isLeaking: isLeaking,
	}
	res.Log, res.wasHasty = r.service.Log(), r.orphans.wasHasty
	if r.fault != nil {
		res.Fault = *r.fault
	}
	return res, nil
}

// check calls the service's check. hasEnded is false if that was ended after limit, or with the run.
func (r *run) check(output verdict.Output, limit time.Duration) (hasEnded bool, failure error) {
	ctx, cancel := r.clock.withLimit(r.ctx, limit)
	defer cancel()
	failure = r.service.Check(ctx, slices.Clone(output.Records))
	return ctx.Err() == nil, failure
}

// describePosition returns where the group stands, as the end of a sentence.
func (r *run) describePosition() string {
	committed, err := r.engine.readCommitted(r.inputGroup())
	if err != nil || len(committed) == 0 {
		return ""
	}
	var positions []intercept.Position
	for tp := range maps.Keys(committed) {
		positions = append(positions, intercept.Position{TopicPartition: tp, Offset: committed[tp]})
	}
	return " at " + verdict.DescribeOffsets(positions)
}
