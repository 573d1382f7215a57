package torture

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/intercept"
	"github.com/runnelmq/runnel/internal/torture/plan"
	"github.com/runnelmq/runnel/internal/torture/verdict"
	"github.com/runnelmq/runnel/stream"
)

// input is the input of one run, with the fault that is in it. It does not change.
type input struct {
	records []stream.Record // each has its partition and its offset
	bad     *stream.Record  // nil unless the fault is a bad record
	// isFirstStart says that no group has an offset, and that the records are written only when the service asks for them.
	isFirstStart bool
	inputEnds    map[stream.TopicPartition]int64
}

// newInput gives each record its place. fault is nil in a clean run.
func newInput(config *Config, fault *plan.Fault) *input {
	in := &input{isFirstStart: fault != nil && fault.Kind == plan.FirstStart, inputEnds: map[stream.TopicPartition]int64{}}
	for _, topic := range config.inputTopics() {
		for partition := range int32(config.Partitions) {
			in.inputEnds[stream.TopicPartition{Topic: topic, Partition: partition}] = 0
		}
	}
	byKey := stream.KeyPartitioner()
	counts := map[string]int64{}
	for i, record := range config.Input {
		switch {
		case record.Partition >= 0:
		case record.Key != nil:
			record.Partition = byKey.Partition(&record, config.Partitions)
		default:
			record.Partition = int32(i % config.Partitions)
		}
		counts[record.Topic]++
		if fault != nil && fault.Kind.IsBadRecord() && fault.Name == record.Topic && fault.Mark == counts[record.Topic] {
			in.bad = new(in.add(badRecord(fault.Kind, record)))
		}
		in.add(record)
	}
	return in
}

func partitionOf(r *stream.Record) stream.TopicPartition {
	return stream.TopicPartition{Topic: r.Topic, Partition: r.Partition}
}

// add appends a record, and returns it with its offset.
func (in *input) add(record stream.Record) stream.Record {
	record.Offset = in.inputEnds[partitionOf(&record)]
	in.inputEnds[partitionOf(&record)]++
	in.records = append(in.records, record)
	return record
}

const (
	// garbage is neither UTF-8 nor JSON nor protobuf, and lacks the first byte of a schema registry's formats.
	garbage = "\xff\xfe{garbage\x00"
	// badKey keeps a tombstone from deleting the state of a real key, which would rightly change the later output.
	badKey = "runnel-bad-record"
)

// badRecord returns the record that goes before next. It has the same headers, so that it gets as far as the code that reads the value.
func badRecord(kind plan.Kind, next stream.Record) stream.Record {
	bad := next
	bad.Value = map[plan.Kind][]byte{plan.Tombstone: nil, plan.EmptyValue: {}, plan.Garbage: []byte(garbage)}[kind]
	if next.Key != nil {
		bad.Key = []byte(badKey)
	}
	return bad
}

// shifted returns where the offsets of a clean run are in this input.
func (in *input) shifted(offsets map[stream.TopicPartition]int64) map[stream.TopicPartition]int64 {
	if in.bad != nil && offsets[partitionOf(in.bad)] > in.bad.Offset {
		offsets = maps.Clone(offsets)
		offsets[partitionOf(in.bad)]++
	}
	return offsets
}

// writeInput writes the input to its topics.
func (e *engine) writeInput(ctx context.Context) error {
	producer, err := e.NewProducer(ctx, stream.ProducerConfig{Partitioner: stream.ManualPartitioner(), Acks: stream.AcksWritten})
	if err != nil {
		return err
	}
	defer producer.Close(ctx) // nothing is left to flush
	for i, record := range e.records {
		if _, err := producer.ProduceSync(ctx, &record); err != nil {
			return fmt.Errorf("write record %d of the input: %w", i+1, err)
		}
	}
	return nil
}

// inputFaults returns the faults in the input that the user has asked for.
func (c *Config) inputFaults() []plan.Fault {
	var kinds []plan.Kind
	if c.FirstStart {
		kinds = append(kinds, plan.FirstStart)
	}
	if c.BadRecords {
		kinds = append(kinds, plan.BadRecordKinds...)
	}
	return plan.InputFaults(kinds, c.inputCounts(), c.Without)
}

// inputCounts returns the number of records in each topic of the input.
func (c *Config) inputCounts() map[string]int64 {
	counts := map[string]int64{}
	for _, r := range c.Input {
		counts[r.Topic]++
	}
	return counts
}

// noteBadRecord lets the fault fire if a Fetch has got the bad record. mu is held.
func (r *run) noteBadRecord(in *Instance, fetch *verdict.Event) {
	bad := r.engine.bad
	hasIt := func(p intercept.Position) bool { return p.TopicPartition == partitionOf(bad) && p.Offset > bad.Offset }
	if bad != nil && r.phase == beforeFault && slices.ContainsFunc(fetch.Delivered, hasIt) {
		fetch.IsFault = true
		fetch.Remark += fmt.Sprintf(", with the bad record at offset %d of %v", bad.Offset, partitionOf(bad))
		r.phase, r.victim = afterFault, in
	}
}

// rereading is the time in which a service gets input that it has got before, by the clock.
type rereading struct {
	hasBegun    bool
	first, last time.Duration
}

func (s *rereading) note(now time.Duration) {
	if !s.hasBegun {
		s.hasBegun, s.first = true, now
	}
	s.last = now
}

// isLooping reports whether the service keeps going back to a bad record, as one does that restarts its consumer without an exit. It would
// never rest. mu is held.
func (r *run) isLooping() bool {
	return r.engine.bad != nil && r.rereading.last-r.rereading.first >= r.config.Patience
}

// noteFirstStart notes a request that is no step. It returns plan.FirstStart if that fault comes here, and otherwise "". mu is held.
func (r *run) noteFirstStart(in *Instance, e *verdict.Event) plan.Kind {
	if !r.engine.isFirstStart || e.Request.Kind != intercept.Fetch || !slices.ContainsFunc(e.Request.Topics, r.isInput) {
		return ""
	}
	if r.phase == beforeFault {
		e.Remark, e.IsFault = "Fetch from the input, which is still empty", true
		r.trace(in, e)
		r.phase, r.victim = inFault, in
		return plan.FirstStart
	}
	if in != r.victim && !r.hasAskedAgain() {
		r.remark(in, verdict.RemarkAsksAgain)
		r.noteActivity()
	}
	return ""
}

// hasAskedAgain reports whether the successor of a first start has sent a Fetch for the input. mu is held.
func (r *run) hasAskedAgain() bool {
	return slices.ContainsFunc(r.events, func(e *verdict.Event) bool { return e.Remark == verdict.RemarkAsksAgain })
}

// hasSkippedInput reports whether that successor fetches from behind the input, so that more patience would be in vain. mu is held.
func (r *run) hasSkippedInput() bool {
	return r.engine.isFirstStart && r.rest() >= idleTime && verdict.SkipsInput(r.events, r.engine.inputEnds)
}

// crashAtFirstInput crashes an instance that has chosen its positions in the empty input, and writes the input. Its successor starts only
// after this step.
func (in *Instance) crashAtFirstInput() {
	r := in.run
	in.waitUntil(margin, func() bool { return false }) // a service may commit those positions beside its first Fetch
	in.crash()
	if err := r.engine.writeInput(r.ctx); err != nil {
		r.fail(err)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.remark(in, "has missed the input, which arrives now")
}
