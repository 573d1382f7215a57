package wire

import (
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/bound"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
)

// Nothing in this file waits for room. See produce_hold.go for the requests that do.

// batchID names an idempotent producer's batch within its partition.
type batchID struct {
	producer int64
	epoch    int16
	sequence int32
}

func idOf(bt batch.Batch) batchID {
	return batchID{bt.ProducerID(), bt.ProducerEpoch(), bt.BaseSequence()}
}

// refusedBatch is the last batch with a producer id that a bound has refused in a partition.
type refusedBatch struct {
	batchID
	checksum uint32
	// place is 0 until the batch comes again. That shows that its producer waits for room, and has not given the records up.
	place bound.PlaceID
}

// passBounds takes a batch through the gates of its partition. The caller settles the ticket after the append.
func (c *conn) passBounds(b *producedBatch, p *broker.Partition, f *broker.LogHandle) (bound.Ticket, error) {
	bt := batch.Batch(b.records)
	place := c.placeOf(p, bt)
	if err := c.checkAfterRefusal(p, f, bt); err != nil {
		return bound.Ticket{}, err
	}
	gates := p.Gates()
	if gates == nil {
		return bound.Ticket{}, nil
	}
	load := loadOf(bt)
	if bt.ProducerID() < 0 && !b.isExempt {
		return c.passAfterHold(b, gates, load)
	}
	if place == 0 { // a batch with a place has to leave the line
		if ticket, ok := gates.Take(load); ok {
			return ticket, nil
		}
	}

	// The log answers a duplicate and a wrong sequence, without growing. A transaction is checked only at its first batch.
	if b.isExempt || !f.IsNext(bt) || (bt.Transactional() && p.Topic().HasPassedBounds(bt.ProducerID())) {
		return gates.Force(load), nil
	}
	ticket, err := c.tryBounds(gates, load, place)
	if err != nil {
		if c.refused == nil {
			c.refused = map[*broker.Partition]refusedBatch{}
		}
		c.refused[p] = refusedBatch{idOf(bt), bt.CRC(), place}
	}
	return ticket, err
}

// loadOf returns the load of a batch, which need not have been validated.
func loadOf(bt batch.Batch) bound.Load {
	return bound.Load{Records: max(int64(bt.Count()), 1), Bytes: int64(len(bt))}
}

func (c *conn) tryBounds(gates *bound.Set, load bound.Load, place bound.PlaceID) (bound.Ticket, error) {
	if place == 0 {
		return gates.Try(c.ctx, load)
	}
	return gates.TryInLine(c.ctx, load, place)
}

// placeOf returns the place in line of a batch that has been refused before, and otherwise 0.
func (c *conn) placeOf(p *broker.Partition, bt batch.Batch) bound.PlaceID {
	refused, wasRefused := c.refused[p]
	switch {
	case !wasRefused || refused.batchID != idOf(bt):
		return 0
	case refused.place == 0 && refused.checksum == bt.CRC():
		return bound.NewPlaceID()
	}
	return refused.place // Runnel's client takes records out of a waiting batch when their contexts end
}

// askForTurn answers an entry of a request that has a place instead of a batch.
func (c *conn) askForTurn(call *produceCall, b *producedBatch) {
	b.records = nil
	p, err := c.partitionOf(call, b)
	if err == nil {
		err = p.Gates().AskForTurn(c.ctx, b.place)
	}
	if err != nil {
		call.fail(b, err)
	}
}

// checkAfterRefusal keeps a batch from overtaking the refused one that its producer has sent before it. The log does that too, but only
// for a producer that it knows: it accepts any sequence in a producer's first batch.
func (c *conn) checkAfterRefusal(p *broker.Partition, f *broker.LogHandle, bt batch.Batch) error {
	refused, wasRefused := c.refused[p]
	if !wasRefused {
		return nil
	}
	id := idOf(bt)
	if id.producer == refused.producer && id.epoch == refused.epoch && id.sequence > refused.sequence && f.IsNext(bt) {
		return fmt.Errorf("%w: producer %d sent sequence %d, and %d was refused", kafka.ErrOutOfOrderSequence,
			id.producer, id.sequence, refused.sequence)
	}
	if id.producer != refused.producer || id.epoch != refused.epoch || id.sequence == refused.sequence {
		delete(c.refused, p)
	}
	return nil
}

// noteDropped counts and logs a batch with acks=0 that a bound has refused, since its client hears nothing.
func (c *conn) noteDropped(t *broker.Topic, bt batch.Batch, full error) {
	t.CountDropped(int64(bt.Count()))
	c.drops.Warn("dropped records of a producer with acks=0", "client", kafka.Printable(c.clientID), "topic", t.Name(),
		"records", bt.Count(), "error", full)
}

// tagRefusal lets Runnel's own client tell a bound from a storage error, which has the same code.
func tagRefusal(answer *kmsg.ProduceResponseTopicPartition, err error) {
	if full, ok := errors.AsType[*kafka.FullError](err); ok {
		answer.UnknownTags.Set(bound.Tag, bound.EncodeRefusal(full))
	}
}
