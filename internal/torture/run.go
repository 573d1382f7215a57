package torture

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/intercept"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/witness"
	"github.com/runnelmq/runnel/stream"
)

// run is one engine, and the instances of the service on it.
type run struct {
	*campaign
	baseline *baseline // nil in a clean run
	fault    *Fault    // the same

	ctx     context.Context // ends with the run, and its cause is any error of the run itself
	fail    context.CancelCauseFunc
	service Service
	began   time.Time

	eng       *stream.Engine
	broker    *broker.Broker
	inputEnds map[stream.TopicPartition]int64

	preparing chans.Mutex    // held by prepareGroups, before mu
	clearing  sync.WaitGroup // counts the instances that are not cleared yet

	mu sync.Mutex // guards all that follows, the instances and the events
	observations
	status  status
	phase   phase
	victim  *Instance // of the fault
	misfire error     // why a fault that has begun does not count

	instances   []*Instance
	exitsInARow int // since the last new commit
	lastExit    error
	// isReading says that an instance has fetched since the last crash. Until then, a rest only means that the service is starting.
	isReading bool

	lastActive time.Duration // by the clock
	activities int           // counts the calls of noteActivity
	changes    int           // counts what may have changed the status

	highestOffsets map[offsetKey]int64
	sentInTxns     int64  // records and offsets
	lastCommit     *event // the last OffsetCommit
}

// observations are what is kept of a run for its result.
type observations struct {
	events    []*event
	levels    map[Series]int64
	marks     map[Series][]int64              // of each step that has raised a level
	delivered map[stream.TopicPartition]int64 // the offset after the last record that a Fetch has got
	group     string                          // that reads the input; "" while it is not known
	groups    []string                        // all that the service has used
	habits    habits

	hasConnected bool // some instance has sent a request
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
	observations
	status
	ending   ending
	checkErr error
	hasFired bool
	misfire  error
	lastExit error

	inputEnds map[stream.TopicPartition]int64
	evidence  witness.Evidence
	log       string
	// isLeaking says that an instance has not returned although its context has ended.
	isLeaking bool
}

// execute makes one run. Without a baseline and a fault, it is a clean run.
func (c *campaign) execute(ctx context.Context, b *baseline, fault *Fault) (_ *result, err error) {
	r := &run{campaign: c, baseline: b, fault: fault, preparing: make(chans.Mutex, 1), highestOffsets: map[offsetKey]int64{}}
	r.observations = observations{
		levels: map[Series]int64{}, marks: map[Series][]int64{}, delivered: map[stream.TopicPartition]int64{}, group: c.config.Group,
	}
	if b != nil {
		r.habits.unacknowledged = slices.Clone(b.unacknowledged)
	}
	r.ctx, r.fail = context.WithCancelCause(ctx)
	defer r.fail(nil)

	// The engine would warn of the faults that the run itself causes.
	options := stream.Options{AutoCreate: &stream.TopicConfig{Partitions: c.config.Partitions}, Logger: slog.New(slog.DiscardHandler)}
	if r.eng, err = stream.OpenMemory(&options); err != nil {
		return nil, fmt.Errorf("open an engine in memory: %w", err)
	}
	defer func() { err = errors.Join(err, r.eng.Close()) }()
	r.broker = internals.Broker(r.eng)
	r.broker.Injection.Witness = new(witness.Witness)
	r.broker.Injection.VirtualTime.Store(c.config.IsVirtual)
	if err := r.writeInput(); err != nil {
		return nil, err
	}

	if r.service, err = c.config.NewService(); err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, r.service.Close()) }()
	r.began, r.lastActive = time.Now(), c.clock.now()
	end, err := r.supervise()
	isLeaking := !r.stop()
	if err != nil {
		return nil, err
	}
	return r.conclude(end, isLeaking)
}

// writeInput creates the topics, and writes the input.
func (r *run) writeInput() error {
	admin := r.eng.Admin()
	for _, topic := range r.config.topics() {
		if err := admin.CreateTopic(r.ctx, topic, stream.TopicConfig{Partitions: r.config.Partitions}); err != nil {
			return fmt.Errorf("create the topic %q: %w", topic, err)
		}
	}
	r.inputEnds = map[stream.TopicPartition]int64{}
	for _, topic := range r.config.inputTopics() {
		for partition := range int32(r.config.Partitions) {
			r.inputEnds[stream.TopicPartition{Topic: topic, Partition: partition}] = 0
		}
	}

	producer, err := r.eng.NewProducer(r.ctx, stream.ProducerConfig{Partitioner: stream.ManualPartitioner(), Acks: stream.AcksWritten})
	if err != nil {
		return err
	}
	defer producer.Close(r.ctx) // nothing is left to flush
	byKey := stream.KeyPartitioner()
	for i, record := range r.config.Input {
		switch {
		case record.Partition >= 0:
		case record.Key != nil:
			record.Partition = byKey.Partition(&record, r.config.Partitions)
		default:
			record.Partition = int32(i % r.config.Partitions)
		}
		receipt, err := producer.ProduceSync(r.ctx, &record)
		if err != nil {
			return fmt.Errorf("write record %d of the input: %w", i+1, err)
		}
		r.inputEnds[stream.TopicPartition{Topic: record.Topic, Partition: record.Partition}] = receipt.Offset + 1
	}
	return nil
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
	return haveReturned
}

// conclude returns the result of a run whose instances have stopped.
func (r *run) conclude(end ending, isLeaking bool) (*result, error) {
	s, err := r.readStatus()
	if err != nil {
		return nil, err
	}
	var checkErr error
	if r.config.HasCheck && end != endPassed {
		var hasEnded bool
		if hasEnded, checkErr = r.check(s.output, r.config.Patience); !hasEnded {
			tooSlow := fmt.Errorf("%s has not ended in %v", r.config.Spell(SettingCheck), r.config.Patience)
			return nil, cmp.Or(context.Cause(r.ctx), tooSlow)
		}
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	r.habits.committed = s.committed
	return &result{
		observations: r.observations, status: s, ending: end, checkErr: checkErr,
		hasFired: r.phase != beforeFault && r.misfire == nil, misfire: r.misfire, lastExit: r.lastExit,
		inputEnds: r.inputEnds, evidence: r.broker.Injection.Witness.Evidence(), log: r.service.Log(), isLeaking: isLeaking,
	}, nil
}

// check calls the service's check. hasEnded is false if that was ended after limit, or with the run.
func (r *run) check(output multiset, limit time.Duration) (hasEnded bool, verdict error) {
	ctx, cancel := context.WithCancel(r.ctx)
	defer cancel()
	go func() {
		defer cancel()
		for end := r.clock.now() + limit; r.clock.now() < end && chans.Sleep(ctx, tick); {
		}
	}()
	verdict = r.service.Check(ctx, slices.Clone(output.records))
	return ctx.Err() == nil, verdict
}

// describePosition returns where the group stands, as the end of a sentence.
func (r *run) describePosition() string {
	committed, err := r.readCommitted()
	if err != nil || len(committed) == 0 {
		return ""
	}
	var positions []intercept.Position
	for tp := range maps.Keys(committed) {
		positions = append(positions, intercept.Position{TopicPartition: tp, Offset: committed[tp]})
	}
	return " at " + describeOffsets(positions)
}
