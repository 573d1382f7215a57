package crash

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
	"github.com/runnelmq/runnel/stream/state"
	"github.com/runnelmq/runnel/stream/streamtest"
)

// The committed calls of a processor of package state are one serial history, which a plain interpreter repeats: through failing
// handlers, faults, crashes, lost caches, restores and a move. Each record is handled or dead once, and is late only if it came after its
// Grace. Each window and timer fires once and in order, and callers see only what is committed.
//
// The program reports each call in its output, and the world breaks down around it. The operator, which is in this file, sends the
// input and calls the instances. The oracle then judges the topics, and what the callers were told.
func TestProcessorsAsAModel(t *testing.T) {
	first := kit.SeedOr(1) // the step models of .ci/run -long tries new ones
	counts := map[string]int{}
	for seed := first; seed < first+uint64(kit.Rounds(4, 40)); seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { playProcessor(t, seed, counts) })
		})
	}
	t.Log(counts)
}

var procPanicLine = regexp.MustCompile(`.*a handler has panicked.*\n`)

// procPartitions is how many an input has at first.
const procPartitions = 2

type procOperator struct {
	*procWorld
	program    *procProgram
	partitions []int // by input
	ids        int
	plan       int // the last version that the lookup is known to have
}

func playProcessor(t *testing.T, seed uint64, counts map[string]int) {
	r := random(seed, 67)
	program := drawProcProgram(r)
	w := &procWorld{
		T: t, r: r, counts: counts,
		deploy:   func(int) (state.Config, func(*state.Processor)) { return program.config, program.register },
		isRemote: chance(r, 0.4), hasDirs: chance(r, 0.7), instances: make([]*procInstance, between(r, 1, 2)),
		notes: procNotes{storedBy: map[string]int64{}, erasures: map[int]int{}, updates: map[string]procOutcome{}},
	}
	w.eng = w.newEngine()
	defer func() {
		w.shutDown()
		if t.Failed() {
			t.Logf("the output of seed %d (remote: %v):\n%s", seed, w.isRemote, procPanicLine.ReplaceAllString(w.log.String(), ""))
		}
	}()

	op := &procOperator{procWorld: w, program: program, partitions: []int{procPartitions, procPartitions}}
	for topic, config := range map[string]stream.TopicConfig{
		procInputs[0]: {Partitions: procPartitions}, procInputs[1]: {Partitions: procPartitions},
		procPlans.Topic: {Cleanup: stream.CleanupCompact}, procReports.Topic: {}, procDead: {}, procLate: {},
		procState: {Cleanup: stream.CleanupCompact, DeleteRetention: time.Second},
	} {
		createTopic(t, w.eng, topic, config)
	}
	for slot := range w.instances {
		w.start(slot)
	}

	const acts = 100
	moveAt, faultRate := r.IntN(3*acts), pickFrom(r, 0.1, 0.3)
	for i := 0; i < acts && !t.Failed(); i++ {
		switch {
		case i == moveAt:
			op.settle()
			op.do("moves", op.move)
		case chance(r, faultRate):
			op.breakSomething()
		default:
			op.act()
		}
	}
	op.finish()
}

func (op *procOperator) breakSomething() {
	slot := op.r.IntN(len(op.instances))
	in := op.instances[slot]
	switch n := op.r.IntN(100); {
	case n < 35:
		op.do("faults", func() {
			op.setFault(true, procState, procState, procReports.Topic, procPlans.Topic, procInputs[0], procInputs[1])
		})
	case n < 45:
		op.do("crashes", func() { op.crash(op.act) })
	case n < 52:
		op.do("evictions", op.evict)
	case n < 62:
		op.do("compactions", op.compact)
	case n < 68 && op.isRemote:
		op.do("cut-offs", func() { op.cutOff(in, op.act) })
	case n < 74 && op.isRemote:
		op.do("kills", func() { op.kill(in) })
		op.start(slot)
	case n < 84:
		op.do("stops", func() { op.stop(in) })
		if chance(op.r, 0.5) {
			op.outdate()
		}
		op.start(slot)
	case n < 88:
		op.settle()
		op.do("drops of offsets", op.dropOffsets)
	case op.backup == "" || n < 92:
		op.takeBackup()
	default:
		op.do("restores", func() { op.restore(op.program) })
		op.plan = 0
	}
}

// outdate leaves a stopped instance a backlog, or a cache that has missed tombstones.
func (op *procOperator) outdate() {
	for range 8 {
		op.act()
	}
	op.compact()
	time.Sleep(3 * time.Second)
}

// act makes some calls at once, and may let time pass.
func (op *procOperator) act() {
	r := op.r
	for range between(r, 1, 3) {
		in := pickFrom(r, op.instances...)
		switch n := r.IntN(100); {
		case n < 40:
			op.send(in)
		case n < 47:
			op.sendInTransaction()
		case n < 55:
			op.changePlan()
		case n < 85:
			e := op.drawEvent()
			op.goCall(in.ctx, func(ctx context.Context) { _ = op.update(ctx, in, e) })
		case n < 96:
			pause := procSeconds(r, 0, 3)
			op.goCall(in.ctx, func(ctx context.Context) { _, _ = op.view(ctx, in, "", pause) })
		case n < 98:
			key := r.IntN(len(procKeys))
			op.goCall(in.ctx, func(ctx context.Context) { _ = op.erase(ctx, in, key) })
		default:
			op.addPartition(r.IntN(len(procInputs)))
		}
	}
	time.Sleep(pickFrom(r, 0, time.Duration(r.IntN(1000))*time.Millisecond, procSeconds(r, 1, 4)))
}

func (op *procOperator) drawEvent() procEvent {
	op.ids++
	e := op.program.drawEvent(op.r, fmt.Sprint("e", op.ids))
	e.Plan = op.plan
	return e
}

func (op *procOperator) drawRecord() *stream.Record {
	e, input := op.drawEvent(), op.r.IntN(len(procInputs))
	isGarbled := chance(op.r, 0.5)
	if e.Flaw == procIsBad {
		e.At += (48 * time.Hour).Milliseconds()
	}
	value := kit.Must(json.Marshal(e))(op)
	if e.Flaw == procIsBad && isGarbled {
		value = value[1:]
	}
	return &stream.Record{Topic: procInputs[input], Partition: int32(op.r.IntN(op.partitions[input])), Key: []byte(e.ID), Value: value}
}

// withProducer does nothing if a fault refuses the producer. use must call the function that it gets when it is done.
func (op *procOperator) withProducer(id string, use func(ctx context.Context, p stream.Producer, done func())) {
	ctx, cancel := context.WithTimeout(op.Context(), 20*time.Second)
	config := stream.ProducerConfig{TransactionalID: id, Partitioner: stream.ManualPartitioner()}
	p, err := op.eng.NewProducer(ctx, config)
	if err != nil {
		cancel()
		return
	}
	use(ctx, p, func() {
		_ = p.Close(ctx)
		cancel()
	})
}

// produce notes by when a record was stored. A processor learns of an added partition only after a while, so records may be late there.
func (op *procOperator) produce(ctx context.Context, to stream.Sender, r *stream.Record) (stream.Receipt, error) {
	receipt, err := to.ProduceSync(ctx, r)
	if err == nil && r.Partition < procPartitions {
		op.note(func(n *procNotes) { n.storedBy[string(r.Key)] = time.Now().UnixMilli() })
	}
	return receipt, err
}

func (op *procOperator) send(in *procInstance) {
	r := op.drawRecord()
	op.withProducer("", func(ctx context.Context, p stream.Producer, done func()) {
		defer done()
		receipt, err := op.produce(ctx, p, r)
		op.goCall(in.ctx, func(ctx context.Context) {
			if err == nil && in.Wait(ctx, receipt) == nil {
				_, _ = op.view(ctx, in, string(r.Key), 0)
			}
		})
	})
}

// sendInTransaction holds up some partitions for a while, and perhaps the lookup.
func (op *procOperator) sendInTransaction() {
	records := []*stream.Record{op.drawRecord(), op.drawRecord()}
	if chance(op.r, 0.3) {
		records = []*stream.Record{{Topic: procPlans.Topic, Key: []byte("other"), Value: []byte("0")}}
	}
	duration, end := procSeconds(op.r, 0, 10), pickFrom(op.r, stream.Txn.Commit, stream.Txn.Commit, stream.Txn.Abort)
	op.withProducer(fmt.Sprint("producer", op.ids), func(ctx context.Context, p stream.Producer, done func()) {
		txn, err := p.Begin(ctx)
		if err != nil {
			done()
			return
		}
		for _, r := range records {
			_, _ = op.produce(ctx, txn, r) // the commit fails too
		}
		op.callers.Go(func() {
			defer done()
			time.Sleep(duration)
			_ = end(txn, ctx)
		})
	})
}

func (op *procOperator) changePlan() {
	op.ids++
	op.withProducer("", func(ctx context.Context, p stream.Producer, done func()) {
		defer done()
		r := &stream.Record{Topic: procPlans.Topic, Key: []byte("plan"), Value: fmt.Append(nil, op.ids)}
		if _, err := p.ProduceSync(ctx, r); err == nil {
			op.plan = op.ids
		}
	})
}

func (op *procOperator) addPartition(input int) {
	admin, topic := op.eng.Admin(), procInputs[input]
	_ = admin.AddPartitions(op.Context(), topic, op.partitions[input]+1) // it may meet a fault
	if topics, err := admin.Topics(op.Context(), topic); err == nil {
		op.partitions[input] = topics[0].Partitions
	}
}

// update runs an event as a command. In place of some flaws it reads the whole state, and returns an error of its own.
func (op *procOperator) update(ctx context.Context, in *procInstance, e procEvent) error {
	isReader := e.Flaw == procRejects || e.Flaw == procIsBad || e.Flaw == procPanics
	if isReader {
		e = procEvent{ID: e.ID, Flaw: procFails, Attempts: procForEver, Steps: op.program.readAll()}
	}
	var last procCall
	err := in.Update(ctx, func(_ context.Context, tx *state.Tx) error {
		last = op.program.call(tx, procCall{Kind: procUpdate, ID: e.ID, Steps: e.Steps})
		return op.program.fail(tx, e)
	})
	op.note(func(n *procNotes) {
		if err == nil || !errors.Is(err, stream.ErrOutcomeUnknown) && !in.isKilled.Load() {
			n.updates[e.ID] = procOutcome{last.Token, err}
		}
		if errors.Is(err, errProcFlaw) && isReader {
			n.views = append(n.views, procSight{procCall: last})
		}
	})
	if err == nil {
		_, _ = op.view(ctx, in, e.ID, 0)
	}
	return err
}

// view reads the whole state, with a pause after its first reads.
func (op *procOperator) view(ctx context.Context, in *procInstance, follows string, pause time.Duration) (c procCall, _ error) {
	err := in.View(ctx, func(v *state.View) error {
		c = procCall{Kind: procView, Now: time.Now().UnixMilli(), Steps: op.program.readAll()}
		c.look(v)
		time.Sleep(pause)
		c.Wall = time.Now().UnixMilli() // keys expire by the time of the first read that meets one
		for i := range c.Steps {
			op.program.read(v, &c.Steps[i])
		}
		return nil
	})
	if err == nil {
		op.note(func(n *procNotes) { n.views = append(n.views, procSight{c, follows}) })
	}
	return c, err
}

func (op *procOperator) erase(ctx context.Context, in *procInstance, keys ...int) error {
	var names []string
	op.note(func(n *procNotes) {
		for _, key := range keys {
			names = append(names, procKeys[key])
			for i, other := range procKeys {
				if other == procKeys[key] || strings.HasPrefix(other, state.Key(procKeys[key], "")) {
					n.erasures[i]++
				}
			}
		}
	})
	return in.Erase(ctx, names...)
}

// procPatience is more than the processor needs for anything once the faults have ended.
const procPatience = 30 * time.Minute

// eventually tries something on each instance in turn, until it succeeds.
func (op *procOperator) eventually(what string, try func(ctx context.Context, in *procInstance) error) {
	ctx, cancel := context.WithTimeout(op.Context(), procPatience)
	defer cancel()
	for i, last := 0, error(nil); ; i++ {
		err := try(ctx, op.instances[i%len(op.instances)])
		if err == nil {
			return
		}
		if ctx.Err() != nil || op.Failed() {
			op.Fatalf("stuck: %s: %v; before that: %v; %+v", what, err, last, op.eng.Metrics().Processors)
		}
		last = err
		time.Sleep(time.Duration(1+i/4) * time.Second)
	}
}

// settle ends the faults, and waits for a commit. That also gives the group its offsets.
func (op *procOperator) settle() {
	op.heal()
	op.eventually("an Update", func(ctx context.Context, in *procInstance) error {
		return op.update(ctx, in, procEvent{ID: op.drawEvent().ID})
	})
}

// finish lets all windows close and all timers fire, and has the history judged. Last, all values must go when their keys are erased.
func (op *procOperator) finish() {
	op.settle()
	op.tick()
	op.eventually("what is due", func(ctx context.Context, in *procInstance) error {
		if op.program.config.Idle < 0 {
			op.tick()
		}
		c, err := op.view(ctx, in, "", 0)
		if err == nil && slices.ContainsFunc(c.Steps[1:], func(s procStep) bool { return s.Got != nil }) { // the first table has no Keep
			return fmt.Errorf("the state has %+v", c.Steps)
		}
		return err
	})
	time.Sleep(time.Minute) // for doomed timers, and for the last echoes
	op.tick()

	op.eventually("Erase", func(ctx context.Context, in *procInstance) error {
		err := op.erase(ctx, in, 0, 1, 3, 4)
		if errors.Is(err, stream.ErrNotErased) && op.isRemote {
			_, _ = op.eng.Compact(ctx, procState)
		}
		return err
	})
	for _, in := range op.instances {
		op.stop(in)
	}
	op.eng = streamtest.Restart(op, op.eng)
	for _, r := range streamtest.ReadAll(op, op.eng, procState) {
		if bytes.Contains(r.Value, []byte(procSecret)) {
			op.Fatalf("erase: the state topic has %q", r.Value)
		}
	}
	judgeProcessor(op.T, op.eng, op.program, op.notes, true).count(op.counts)
	op.counts["outdated caches"] += op.log.Count("another history")
}

// tick moves the clock up to the wall clock, and waits until all input is handled.
func (op *procOperator) tick() {
	for _, topic := range procInputs {
		for partition := range kit.Must(op.eng.Admin().Topics(op.Context(), topic))(op)[0].Partitions {
			e := procEvent{ID: op.drawEvent().ID, At: time.Now().UnixMilli()}
			r := &stream.Record{Topic: topic, Partition: int32(partition), Key: []byte(e.ID), Value: kit.Must(json.Marshal(e))(op)}
			op.withProducer("", func(ctx context.Context, p stream.Producer, done func()) {
				defer done()
				receipt := kit.Must(p.ProduceSync(ctx, r))(op)
				op.eventually("Wait", func(ctx context.Context, in *procInstance) error { return in.Wait(ctx, receipt) })
			})
		}
	}
}
