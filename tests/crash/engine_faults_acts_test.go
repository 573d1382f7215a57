package crash

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/runnelmq/runnel/stream"
)

// act performs the next random action.
func (x *engineFaultRun) act(ctx context.Context) error {
	tp := faultParts[x.r.IntN(len(faultParts))]
	switch n := x.r.IntN(100); {
	case n < 30:
		x.step = "produce"
		return x.produce(ctx, 0, x.r, tp)
	case n < 45:
		x.step = "produce all"
		return x.produceAll(ctx)
	case n < 65:
		x.step = "produce by name"
		return x.produceNamed(ctx, 0, x.r, tp, producerNames[x.r.IntN(len(producerNames))])
	case n < 85:
		x.step = "consume"
		return x.consume(ctx, x.r)
	case n < 91:
		x.step = "background"
		time.Sleep(20 * time.Millisecond)
		return nil
	case n < 94:
		x.step = "add partitions"
		if x.grown {
			return nil
		}
		x.grown = true
		return x.checkError(x.step, x.eng.Admin().AddPartitions(ctx, faultTopicB, 2))
	case n < 97:
		x.step = "create another topic"
		if x.third > 0 {
			return nil
		}
		x.third = 1
		err := x.eng.Admin().CreateTopic(ctx, faultTopicC, stream.TopicConfig{Partitions: 1})
		if err == nil {
			x.third = 2
		}
		return x.checkError(x.step, err)
	default:
		x.step = "close and open"
		return errors.Join(x.closeEngine(), x.open(ctx))
	}
}

// clients runs four producers and a consumer concurrently.
func (x *engineFaultRun) clients(ctx context.Context) error {
	x.step = "clients"
	if _, err := x.producer(ctx); err != nil {
		if err := x.checkError("producer", err); err != nil {
			return err
		}
		x.fault.disable()
		if err := x.awaitRecovery(ctx); err != nil {
			return err
		}
		if _, err := x.producer(ctx); err != nil {
			return err
		}
	}
	for _, name := range producerNames {
		if _, err := x.named(ctx, name); err != nil {
			if err := x.checkError("producer by name", err); err != nil {
				return err
			}
		}
	}
	errs := make([]error, 5)
	var wg sync.WaitGroup
	for i := range errs {
		r := random(x.seed, uint64(300+i))
		wg.Go(func() {
			for range 12 {
				tp := faultParts[r.IntN(len(faultParts))]
				var err error
				switch {
				case i == 4:
					err = x.consume(ctx, r)
				case i < len(producerNames) && x.names[producerNames[i]] != nil:
					err = x.produceNamed(ctx, i, r, tp, producerNames[i])
				default:
					err = x.produce(ctx, i, r, tp)
				}
				if err != nil {
					errs[i] = err
					return
				}
				if chance(r, 0.2) {
					time.Sleep(time.Duration(r.IntN(200)) * time.Millisecond)
				}
			}
		})
	}
	wg.Wait()
	return errors.Join(errs...)
}

func (x *engineFaultRun) drawAcks(r *rand.Rand) stream.Acks {
	return []stream.Acks{
		stream.AcksSynced, stream.AcksSynced, stream.AcksWritten, stream.AcksWritten, stream.AcksNone,
	}[r.IntN(5)]
}

func (x *engineFaultRun) producer(ctx context.Context) (stream.Producer, error) {
	if x.plain == nil {
		p, err := x.eng.NewProducer(ctx, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()})
		if err != nil {
			return nil, err
		}
		x.plain = p
	}
	return x.plain, nil
}

func (x *engineFaultRun) named(ctx context.Context, name string) (stream.Producer, error) {
	if x.names[name] == nil {
		p, err := x.eng.NewProducer(ctx, stream.ProducerConfig{Name: name, Partitioner: stream.ManualPartitioner()})
		if err != nil {
			return nil, err
		}
		x.names[name] = p
	}
	return x.names[name], nil
}

func (x *engineFaultRun) produce(ctx context.Context, client int, r *rand.Rand, tp stream.TopicPartition) error {
	p, err := x.producer(ctx)
	if err != nil {
		return x.checkError("producer", err)
	}
	return x.send(ctx, p, x.led.sending(client, "", tp, x.drawAcks(r)), 0)
}

// send sends or resends a record and notes the result.
func (x *engineFaultRun) send(ctx context.Context, p stream.Producer, rec *ledgerRecord, sequence int64) error {
	acks := rec.acks
	rc, err := p.ProduceSync(ctx, &stream.Record{
		Topic: rec.tp.Topic, Partition: rec.tp.Partition, Value: ledgerValue(rec.id), Sequence: sequence, Acks: acks,
	})
	x.led.answered(rec, rc, err)
	if sequence != 0 && errors.Is(err, stream.ErrPartitionFailed) && !errors.Is(err, stream.ErrOutcomeUnknown) {
		// An earlier record of this producer may have been lost with its partition. Asking for the sequence abandons it.
		_, err = p.LastSequence(ctx, rec.tp)
		return x.checkError("last sequence", err)
	}
	return x.checkError("produce", err)
}

func (x *engineFaultRun) produceAll(ctx context.Context) error {
	p, err := x.producer(ctx)
	if err != nil {
		return x.checkError("producer", err)
	}
	var recs []*ledgerRecord
	var rs []stream.Record
	for range between(x.r, 2, 12) {
		rec := x.led.sending(0, "", faultParts[x.r.IntN(len(faultParts))], x.drawAcks(x.r))
		recs = append(recs, rec)
		rs = append(rs, stream.Record{
			Topic: rec.tp.Topic, Partition: rec.tp.Partition, Value: ledgerValue(rec.id), Acks: rec.acks,
		})
	}
	out, err := p.ProduceAll(ctx, rs, nil)
	if len(out) != len(rs) {
		return fmt.Errorf("A1: %d results for %d records, error %w", len(out), len(rs), err)
	}
	for i, res := range out {
		x.led.answered(recs[i], res.Receipt, res.Err)
		if err := x.checkError("produce all", res.Err); err != nil {
			return err
		}
	}
	return x.checkError("produce all", err)
}

// produceNamed sends a record with a sequence. An unacknowledged record must be resent or abandoned before its producer
// sends the next. (C1)
func (x *engineFaultRun) produceNamed(
	ctx context.Context, client int, r *rand.Rand, tp stream.TopicPartition, name string,
) error {
	p, err := x.named(ctx, name)
	if err != nil {
		return x.checkError("producer by name", err)
	}
	k := ledgerName{name, tp}
	x.mu.Lock()
	s, again := x.mu.missed[k]
	x.mu.Unlock()
	if again && chance(r, 0.3) {
		if _, err := p.LastSequence(ctx, tp); err != nil {
			return x.checkError("last sequence", err)
		}
		again = false
	}
	if !again {
		acks := stream.AcksWritten
		if chance(r, 0.5) {
			acks = stream.AcksSynced
		}
		s = missedRecord{x.led.sending(client, name, tp, acks), x.led.next(name, tp)}
	}
	for i := range between(r, 1, 3) {
		s.rec.again = again || i > 0
		if err := x.send(ctx, p, s.rec, s.sequence); err != nil {
			return err
		}
		if s.rec.fate == fateKept {
			break
		}
		if chance(r, 0.5) {
			time.Sleep(time.Duration(r.IntN(300)) * time.Millisecond)
		}
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	delete(x.mu.missed, k)
	if s.rec.fate != fateKept {
		x.mu.missed[k] = s
	}
	return nil
}

// consume reads from the committed offsets and commits. (E3)
func (x *engineFaultRun) consume(ctx context.Context, r *rand.Rand) (err error) {
	c, err := x.eng.NewConsumer(ctx, stream.ConsumerConfig{
		Group: faultGroup, ManualCommit: true, Reset: stream.ResetEarliest, MaxWait: -1,
	})
	if err != nil {
		return x.checkError("consumer", err)
	}
	defer func() { err = errors.Join(err, x.checkError("close of a consumer", c.Close(ctx))) }()
	if err := c.Assign(faultParts...); err != nil {
		return x.checkError("assign", err)
	}
	for range between(r, 1, 3) {
		if _, err := c.Poll(ctx, between(r, 1, 20)); err != nil {
			return x.checkError("poll", err)
		}
		o := stream.Offsets{}
		for _, tp := range faultParts {
			if at, err := c.Position(tp); err == nil {
				o[tp] = stream.OffsetMetadata{Offset: at}
			} else if err := x.checkError("position", err); err != nil && !errors.Is(err, stream.ErrNoOffset) {
				return err
			}
		}
		x.led.committing(o)
		if err := c.Commit(ctx); err != nil {
			return x.checkError("commit", err)
		}
		x.led.committed(o)
	}
	return nil
}
