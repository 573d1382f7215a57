package crash

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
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

// With disorder within Grace and lag within MaxDelay, no record is late, and the windows, joins and deadlines after Drain equal a
// plain computation over the whole input: whatever the timing, the partitions, the names of the topics, the kills and the outages. (P9)
func TestEventTimeAsAModel(t *testing.T) {
	first := kit.SeedOr(1) // the step models of .ci/run -long tries new ones
	counts := map[string]int{}
	for seed := first; seed < first+uint64(kit.Rounds(len(timeFeeds), 50)); seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { playEventTime(t, seed, counts) })
		})
	}
	t.Log(counts)
}

// A timeRole is the program of an instance.
type timeRole int

const (
	timeService  timeRole = iota
	timeFollower          // the second stage of a chain
	timeScript            // it has the service's Name, and no handlers
)

// A timeOperator runs the instances of a plan, and breaks things while the source sends the input and while they drain.
type timeOperator struct {
	*procWorld
	plan      *timePlan
	program   *timeProgram
	source    *timeSource
	sharding  *timeSharding // nil in TestEventTimeAsAModel
	roles     []timeRole    // by slot
	faultRate float64
	isFed     bool // all input is stored
}

func playEventTime(t *testing.T, seed uint64, counts map[string]int) {
	r := random(seed, 80)
	plan := kit.Must(drawTimePlan(r, timeFeeds[seed%uint64(len(timeFeeds))]))(t)
	inTurn := func(key, partitions int) int { return key % partitions }
	newTimeOperator(t, r, plan, inTurn, counts).play(seed)
}

func newTimeOperator(t *testing.T, r *rand.Rand, plan *timePlan, place timePlacement, counts map[string]int) *timeOperator {
	return &timeOperator{
		procWorld: &procWorld{T: t, r: r, counts: counts, isRemote: chance(r, 0.4), hasDirs: chance(r, 0.2)},
		plan:      plan, program: &timeProgram{timePlan: plan}, source: &timeSource{plan: plan, rows: plan.drawRows(r, place)},
		faultRate: pickFrom(r, 0, 0.1, 0.3, 0.3),
	}
}

func (op *timeOperator) play(seed uint64) {
	t, r, plan := op.T, op.r, op.plan
	plan.isStrict = beginsEmpty(op.source.rows) || seed%3 == 0
	op.deploy = op.programOf
	op.eng = op.newEngine()
	ctx, stopSource := context.WithTimeout(t.Context(), procPatience)
	defer func() {
		stopSource()
		op.shutDown()
		op.source.producers.Wait()
		if t.Failed() {
			t.Logf("seed %d (remote: %v) in %v: %+v\n%s%s", seed, op.isRemote, plan.zone, *plan, op.source.describe(), op.log.String())
		}
	}()

	op.createTopics()
	op.source.setEngine(op.eng)
	op.source.start(ctx)
	if plan.feed == timeBacklog {
		op.source.producers.Wait()
	}
	stages := []timeRole{timeService}
	if plan.has(timeChain) {
		stages = append(stages, timeFollower)
	}
	for _, role := range stages {
		for range between(r, 1, 2) {
			op.add(role)
		}
	}
	op.accompanyInput()
	for _, role := range stages {
		op.drain(role)
	}
	op.judge()
}

func (op *timeOperator) createTopics() {
	partitions := map[string]int{timeResults.Topic: 1, timeLink.Topic: between(op.r, 1, 3) * max(op.shards[timeSecondStage], 1)}
	for _, name := range []string{procName, timeSecondStage} {
		partitions[name+".late"] = 1
		partitions[name+".dead"] = 1
	}
	for _, in := range op.plan.inputs {
		partitions[in.topic] = in.partitions
	}
	for topic, count := range partitions {
		createTopic(op.T, op.eng, topic, stream.TopicConfig{Partitions: count})
	}
	compacted := stream.TopicConfig{Partitions: op.shards[procName], Cleanup: stream.CleanupCompact, DeleteRetention: time.Second}
	createTopic(op.T, op.eng, procState, compacted)
}

func (op *timeOperator) programOf(slot int) (state.Config, func(*state.Processor)) {
	config := state.Config{Name: procName, Strict: op.plan.isStrict, Idle: op.plan.idle}
	switch op.roles[slot] {
	case timeScript:
		return state.Config{Name: procName, Partitioner: op.partitioner()}, func(*state.Processor) {}
	case timeFollower:
		config.Name = timeSecondStage
		return config, op.program.registerSecondStage
	}
	config.Partitioner = op.partitioner()
	return config, op.program.register
}

// add starts an instance in a new slot.
func (op *timeOperator) add(role timeRole) {
	op.roles = append(op.roles, role)
	op.instances = append(op.instances, nil)
	op.start(len(op.instances) - 1)
}

// removeLast ends the instance of the last slot for good.
func (op *timeOperator) removeLast() {
	last := len(op.instances) - 1
	op.end(op.instances[last])
	op.instances = op.instances[:last]
	op.roles = op.roles[:last]
}

func (op *timeOperator) slotsOf(role timeRole) (slots []int) {
	for slot := range op.roles {
		if op.roles[slot] == role {
			slots = append(slots, slot)
		}
	}
	return slots
}

// pass lets time pass up to the next arrival, or for a moment if there is none.
func (op *timeOperator) pass() {
	wait, ok := op.source.untilNext()
	if !ok {
		wait = drawUpTo(op.r, 500*time.Millisecond)
	}
	time.Sleep(wait)
}

// accompanyInput returns when all input is stored, or a while after that.
func (op *timeOperator) accompanyInput() {
	for {
		wait, ok := op.source.untilNext()
		if !ok {
			break
		}
		time.Sleep(drawUpTo(op.r, wait))
		op.perhapsSplit()
		op.perhapsBreak()
		for range between(op.r, 1, 4) {
			op.pass()
		}
	}
	op.source.producers.Wait()
	op.isFed = true
	for range pickFrom(op.r, 0, 10) {
		op.perhapsSplit()
		op.perhapsBreak()
		op.pass()
	}
	time.Sleep(pickFrom(op.r, 0, 0, procSeconds(op.r, 1, 90)))
}

func (op *timeOperator) perhapsBreak() {
	if chance(op.r, op.faultRate) {
		op.breakSomething()
	}
}

func (op *timeOperator) breakSomething() {
	if op.sharding != nil && chance(op.r, 0.5) {
		op.changeInstances()
		return
	}
	slot := op.r.IntN(len(op.instances))
	in := op.instances[slot]
	switch n := op.r.IntN(100); {
	case n < 25:
		op.do("faults", op.setBearableFault)
	case n < 45:
		op.do("crashes", func() { op.crash(op.pass) })
		op.source.setEngine(op.eng)
	case n < 50:
		op.do("evictions", op.evict)
	case n < 55:
		op.do("compactions", op.compact)
	case n < 70:
		op.do("downtimes", op.takeServiceDown)
	case n < 80 && op.isRemote:
		op.do("cut-offs", func() { op.cutOff(in, op.pass) })
	default:
		op.end(in)
		op.start(slot)
	}
}

// setBearableFault holds up the source only if the plan allows for that lag. An input that is offline lets the records of the others go
// first, so it is no fault for a program that depends on their order.
func (op *timeOperator) setBearableFault() {
	topics := []string{procState, timeResults.Topic, timeLink.Topic}
	mayHoldSource := op.isFed || op.plan.slack > 0
	if mayHoldSource && !op.plan.has(timeTies) {
		topics = append(topics, op.plan.inputs[timeOrders].topic, op.plan.inputs[timePayments].topic)
	}
	op.setFault(mayHoldSource, topics...)
}

func (op *timeOperator) end(in *procInstance) {
	if op.isRemote && chance(op.r, 0.6) {
		op.do("kills", func() { op.kill(in) })
	} else {
		op.do("stops", func() { op.stop(in) })
	}
}

// takeServiceDown lets a backlog grow. The second stage of a chain keeps running.
func (op *timeOperator) takeServiceDown() {
	for _, slot := range op.slotsOf(timeService) {
		op.end(op.instances[slot])
	}
	time.Sleep(drawUpTo(op.r, 20*time.Second))
	if !slices.Contains(op.roles, timeScript) {
		op.do("imports", func() { op.reimport(state.ImportOptions{}) })
	}
	if chance(op.r, 0.6) {
		op.do("scripts", op.runScript)
	}
	for _, slot := range op.slotsOf(timeService) {
		op.start(slot)
	}
}

// reimport exports the stopped service's state, and imports it in its own place. An import that a fault ends is repeated. (P10)
func (op *timeOperator) reimport(options state.ImportOptions) (hasFinished bool) {
	logger := slog.New(slog.DiscardHandler)
	var file strings.Builder
	ctx, cancel := context.WithTimeout(op.Context(), time.Second)
	defer cancel()
	if state.Export(ctx, op.eng, procName, &file, state.ExportOptions{Logger: logger}) != nil { // it may meet a fault
		return false
	}
	if chance(op.r, 0.5) {
		op.setBearableFault()
	}
	options.Replace = true
	options.Partitioner = op.partitioner()
	options.Logger = logger
	for hasBegun, tries := false, 0; ; tries++ {
		_, err := state.Import(op.Context(), op.eng, procName, strings.NewReader(file.String()), options)
		if err == nil {
			op.counts["finished imports"]++
			return true
		}
		if errors.Is(err, stream.ErrInvalidConfig) || errors.Is(err, stream.ErrInvalidRecord) {
			op.Fatalf("refused: Import: %v", err)
		}
		hasBegun = hasBegun || strings.Contains(err.Error(), "repeat it")
		if !hasBegun {
			op.log.Logger().Info("the import has not begun", "error", err)
			return false
		}
		if tries > 100 {
			op.Fatalf("stuck: Import: %v", err)
		}
		op.counts["repeated imports"]++
		op.heal()
		op.pass()
	}
}

// runScript views the state, and perhaps writes to a table of its own. The script may keep running to the end. Its slot is the last.
func (op *timeOperator) runScript() {
	if !slices.Contains(op.roles, timeScript) {
		op.add(timeScript)
	}
	script := op.instances[len(op.instances)-1]
	ctx, cancel := context.WithTimeout(script.ctx, 20*time.Second)
	defer cancel()

	// Both calls may meet a fault.
	notes := state.Table[bool]{Name: "notes", Keep: time.Second}
	_ = script.View(ctx, func(v *state.View) error {
		notes.Get(v, "k0")
		return nil
	})
	if chance(op.r, 0.5) {
		_ = script.Update(ctx, func(_ context.Context, tx *state.Tx) error {
			notes.Put(tx, "k0", true)
			return nil
		})
	}
	time.Sleep(drawUpTo(op.r, 5*time.Second))
	if chance(op.r, 0.4) {
		op.removeLast()
	}
}

// drain disturbs some calls of Drain, and then tries the instances of a stage in turn until one succeeds.
func (op *timeOperator) drain(role timeRole) {
	for range op.r.IntN(4) {
		slots := op.slotsOf(role)
		returned := make(chan error, len(slots))
		for _, slot := range slots {
			in := op.instances[slot]
			op.goCall(in.ctx, func(ctx context.Context) { returned <- in.whole.Drain(ctx) })
		}
		op.pass()
		if len(returned) < len(slots) {
			op.do("disturbed drains", op.breakSomething)
		}
	}
	op.heal()

	ctx, cancel := context.WithTimeout(op.Context(), procPatience)
	defer cancel()
	slots := op.slotsOf(role)
	for i := 0; ; i++ {
		err := op.instances[slots[i%len(slots)]].whole.Drain(ctx)
		if err == nil {
			return
		}
		if !errors.Is(err, state.ErrNotOwner) || !kit.Pause(ctx, time.Duration(1+i)*time.Second) {
			op.Fatalf("stuck: Drain: %v; %+v", err, op.eng.Metrics().Processors)
		}
	}
}

// judge cuts the power first, since all must be committed when Drain has returned.
func (op *timeOperator) judge() {
	for _, in := range op.instances {
		op.kill(in)
	}
	op.eng = streamtest.PowerCut(op, op.eng)
	if op.source.isOverdue.Load() {
		op.counts["runs outside the promise"]++
		op.Skip("the faults have held up the source for longer than Grace and MaxDelay allow")
	}

	var got []string
	for _, name := range []string{procName, timeSecondStage} {
		if late := streamtest.ReadAll(op, op.eng, name+".late"); len(late) > 0 {
			op.Errorf("late: %d records of %s, first %s with %s", len(late), name, late[0].Value, late[0].Headers)
		}
		for _, r := range streamtest.ReadAll(op, op.eng, name+".dead") {
			got = append(got, timeLine(string(r.Key), "dead", string(r.Value)))
		}
	}
	for _, r := range streamtest.ReadAll(op, op.eng, timeResults.Topic) {
		var line string
		kit.Check(op, json.Unmarshal(r.Value, &line))
		got = append(got, line)
	}
	if differences := differingLines(got, plainResults(op.plan, op.source.rows)); len(differences) > 0 {
		op.Errorf("results: %d are extra (+) or missing (-):\n%s", len(differences), strings.Join(differences, "\n"))
	}
	op.counts["records"] += len(op.source.rows)
	op.counts["results"] += len(got)
}
