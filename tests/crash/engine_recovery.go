package crash

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"

	"github.com/runnelmq/runnel/stream"
)

const (
	engineDir   = "data"
	engineGroup = "g"
)

// producerNames are the names of the named producers that histories use.
var producerNames = []string{"source-a", "source-b"}

func (w *engineModel) checkRecovery(im *image, inner *[]*image) (err error) {
	ctx := context.Background()
	r := random(im.Seed, 1)
	eng, ev, err := im.Shape.open(im.disk, false)
	if err != nil {
		return fmt.Errorf("A1/A2: open: %w", err)
	}
	now := w.clone()
	defer func() {
		err = errors.Join(err, eng.Close(), ev.err())
	}()
	if err := now.verify(ctx, eng, im.Cut); err != nil {
		return err
	}
	if im.Depth >= 2 || chance(r, 0.3) {
		return nil
	}

	// Continue and crash again. No image is taken during a call, so the model needs no lock.
	e := &engineClient{eng: eng, w: &now, names: map[string]stream.Producer{}}
	if err := e.resend(ctx, w.clone(), r); err != nil {
		return err
	}
	if chance(r, 0.5) {
		if err := e.commit(ctx, r); err != nil {
			return err
		}
	}
	for _, tp := range now.partitions() {
		if chance(r, 0.5) {
			continue
		}
		acks := stream.AcksWritten
		if chance(r, 0.3) {
			acks = stream.AcksSynced
		}
		if err := e.produce(ctx, tp, acks, r); err != nil {
			return err
		}
	}
	*inner = append(*inner, newEngineImage(im.disk, now.clone, im.Shape, drawKeep(r), r, im.Depth+1, "after recovery"))
	if chance(r, 0.3) {
		if err := eng.Close(); err != nil {
			return fmt.Errorf("F1: close: %w", err)
		}
		now.closed()
		in := newEngineImage(im.disk, now.clone, im.Shape, drawKeep(r), r, im.Depth+1, "after close")
		*inner = append(*inner, in)
	}
	return nil
}

// opened records an Open. The epoch must rise if the previous engine wrote and shut down uncleanly. (A5, A9)
func (w *engineModel) opened() {
	w.Must = w.Epoch
	if w.Used {
		w.Must++
	}
	w.Used = false
}

// closed records that the engine was closed cleanly: everything is durable, and the epoch need not rise.
func (w *engineModel) closed() {
	w.Used = false
	for _, tp := range w.partitions() {
		p := w.part(tp)
		p.Written = int64(len(p.Sent))
		p.Synced = p.Written
	}
}

// An engineClient is an engine that is driven by one goroutine with nothing in flight between calls.
type engineClient struct {
	eng   *stream.Engine
	w     *engineModel
	names map[string]stream.Producer
}

func (e *engineClient) producer(ctx context.Context, name string) (stream.Producer, error) {
	p := e.names[name]
	if p != nil {
		return p, nil
	}
	p, err := e.eng.NewProducer(ctx, stream.ProducerConfig{Name: name, Partitioner: stream.ManualPartitioner()})
	if err != nil {
		return nil, fmt.Errorf("C1: producer %q: %w", name, err)
	}
	e.names[name] = p
	return p, nil
}

// checkReceipt checks a receipt for a record that was expected at an offset.
func (w *engineModel) checkReceipt(tp stream.TopicPartition, offset int64, acks stream.Acks, rc stream.Receipt) error {
	if acks == stream.AcksNone {
		// The record may be lost, but if it exists it has this offset.
		if rc.Topic != tp.Topic || rc.Partition != tp.Partition || rc.Offset != -1 || rc.Acks != acks {
			return fmt.Errorf("A1: the record for %v without an acknowledgement got the receipt %+v", tp, rc)
		}
		return nil
	}
	if rc.Topic != tp.Topic || rc.Partition != tp.Partition || rc.Offset != offset || rc.Duplicate || rc.Acks < acks {
		return fmt.Errorf("A5/C1: the record for %v at %d with %v got the receipt %+v", tp, offset, acks, rc)
	}
	if rc.LeaderEpoch < w.Must {
		return fmt.Errorf("A5/A9: epoch %d of the new record %d in %v, want at least %d", rc.LeaderEpoch, offset, tp, w.Must)
	}
	return nil
}

// ack records a receipt.
func (w *engineModel) ack(tp stream.TopicPartition, rc stream.Receipt) {
	w.Epoch, w.Used = max(w.Epoch, rc.LeaderEpoch), true
	if rc.Acks == stream.AcksNone {
		return
	}
	p := w.part(tp)
	p.Written = max(p.Written, rc.Offset+1)
	if rc.Acks == stream.AcksSynced {
		p.Synced = max(p.Synced, rc.Offset+1)
	}
}

// produce sends one record through an unnamed producer.
func (e *engineClient) produce(ctx context.Context, tp stream.TopicPartition, acks stream.Acks, r *rand.Rand) error {
	s := sentRecord{Key: fill(r, 1+r.IntN(4)), Value: fill(r, r.IntN(600))}
	return e.send(ctx, tp, s, acks)
}

func (e *engineClient) send(ctx context.Context, tp stream.TopicPartition, s sentRecord, acks stream.Acks) error {
	p, err := e.producer(ctx, s.Name)
	if err != nil {
		return err
	}
	pw := e.w.part(tp)
	pw.Sent = append(pw.Sent, s)
	rc, err := p.ProduceSync(ctx, s.record(tp, acks))
	if err != nil {
		return fmt.Errorf("A1: produce to %v: %w", tp, err)
	}
	if err := e.w.checkReceipt(tp, int64(len(pw.Sent)-1), acks, rc); err != nil {
		return err
	}
	e.w.ack(tp, rc)
	return nil
}

func (s *sentRecord) record(tp stream.TopicPartition, acks stream.Acks) *stream.Record {
	return &stream.Record{
		Topic: tp.Topic, Partition: tp.Partition, Key: s.Key, Value: s.Value, Sequence: s.Sequence, Acks: acks,
	}
}

// resend acts like a source after a crash: it resends the records above LastSequence, and each is stored once. (C1)
func (e *engineClient) resend(ctx context.Context, before engineModel, r *rand.Rand) error {
	for _, tp := range e.w.partitions() {
		p := e.w.part(tp)
		n := len(p.Sent)
		all := before.part(tp).Sent
		if n > 0 && p.Sent[n-1].Name != "" {
			s := p.Sent[n-1].keyed()
			pr, err := e.producer(ctx, s.Name)
			if err != nil {
				return err
			}
			rc, err := pr.ProduceSync(ctx, s.record(tp, stream.AcksWritten))
			if err != nil || !rc.Duplicate {
				return fmt.Errorf("C1: sequence %d of %s was in %v and got %+v, error %v", s.Sequence, s.Name, tp, rc, err)
			}
		}
		for _, s := range all[n:] {
			if s.Name == "" || chance(r, 0.1) {
				continue // gaps are allowed
			}
			acks := stream.AcksWritten
			if chance(r, 0.2) {
				acks = stream.AcksSynced
			}
			if err := e.send(ctx, tp, s.keyed(), acks); err != nil {
				return err
			}
		}
	}
	return nil
}

// commit commits the end offsets of some partitions. Recovered records must then be durable, even if they were never
// acknowledged as synced. (E3)
func (e *engineClient) commit(ctx context.Context, r *rand.Rand) (err error) {
	c, err := e.eng.NewConsumer(ctx, stream.ConsumerConfig{Group: engineGroup, ManualCommit: true, MaxWait: -1})
	if err != nil {
		return fmt.Errorf("E3: consumer: %w", err)
	}
	defer func() { err = errors.Join(err, c.Close(ctx)) }()
	tps := e.w.partitions()
	if err := c.Assign(tps...); err != nil {
		return fmt.Errorf("E3: assign: %w", err)
	}
	o := stream.Offsets{}
	for _, tp := range tps {
		if chance(r, 0.5) {
			o[tp] = stream.OffsetMetadata{Offset: int64(len(e.w.part(tp).Sent)), LeaderEpoch: -1}
		}
	}
	if err := c.CommitOffsets(ctx, o); err != nil {
		return fmt.Errorf("E3: commit: %w", err)
	}
	for tp, at := range o {
		p := e.w.part(tp)
		p.Commit = at.Offset
		p.Synced = max(p.Synced, at.Offset)
	}
	return nil
}
