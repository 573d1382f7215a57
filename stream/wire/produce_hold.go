package wire

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/bound"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
)

// After a refusal, a client without a producer id may lose records, repeat them or change their order. So its request is held until there
// is room, as by one of Kafka's quotas. That holds up the later requests of the connection too, which sets the limits in this file.

const (
	// maxHold is below the time for which clients wait for a response. Half of the request's own timeout is a limit too.
	maxHold = 10 * time.Second
	// vainHoldLasts is how long after the last refusal a hold in vain is remembered. Room may have come and gone unseen since.
	vainHoldLasts = time.Minute
	// holdMemoryDivisor gives the budget of held requests, as a part of Options.RequestMemory.
	holdMemoryDivisor = 4
)

// holder is a connection's state for holds.
type holder struct {
	// isBarred is set once the connection has sent a request that may make room, such as a commit. The next would wait behind the hold.
	isBarred  bool
	inVain    map[*bound.Set]vainHold
	place     bound.PlaceID // at the gates of inVain
	ownsFrame bool          // conn.frame counts towards holdMemory, and not requestMemory

	firstTopic       string
	hasSeveralTopics bool
}

// vainHold says that a hold has found no room at some gates. They then refuse at once, until a batch has passed.
type vainHold struct {
	refusedAt   time.Time // of the last batch
	hasRoomCome bool
	// isRecurring keeps the gates refusing at once even after that. It is set if holds fail again and again on a connection whose client
	// waits for its answers from several topics. That is the sign of a pipeline with one producer: the records that would make room wait
	// behind the held ones, so each hold stops all work until its time is up.
	isRecurring bool
}

func (v vainHold) isRecent() bool { return time.Since(v.refusedAt) < vainHoldLasts }

// barsHolds says by key which requests are a reader's: fetches, and those of groups and transactions.
var barsHolds = func() (bars [len(apis)]bool) {
	bars[keyFetch] = true
	for _, a := range slices.Concat(groupAPIs, offsetAPIs, txnAPIs, shareAPIs) {
		bars[a.key] = true
	}
	return bars
}()

// holdForRoom waits until each batch of a request has room, or the time is up. None is appended before: a client that gives up on the
// request sends all of them again. What it leaves undecided, passBounds decides at once.
func (c *conn) holdForRoom(call *produceCall) {
	if c.holder.isBarred || call.timeout <= 0 || call.version < 3 || slices.ContainsFunc(call.batches, producedBatch.forbidsHold) {
		return
	}
	var deadline time.Time
	for i := range call.batches {
		b := &call.batches[i]
		p, err := c.partitionOf(call, b)
		if err != nil {
			continue
		}
		c.holder.noteTopic(p.Topic().Name())
		gates := p.Gates()
		if gates == nil || c.holder.wasInVain(gates) {
			continue
		}
		b.ticket, b.hasRoom = gates.Take(loadOf(b.records))
		if b.hasRoom || !c.moveFrameToHold() {
			continue
		}
		if deadline.IsZero() {
			deadline = time.Now().Add(min(maxHold, call.timeout/2))
		}
		c.holdBatch(call, b, gates, deadline)
	}
}

// forbidsHold reports whether a batch is malformed, or from a client that is exact and wants its refusal at once.
func (b producedBatch) forbidsHold() bool {
	size, err := batch.Peek(b.records)
	return err != nil || size != len(b.records) || batch.Batch(b.records).ProducerID() >= 0 || b.isExempt
}

// holdBatch waits in the line of a batch's gates. It does not watch for a hang-up: a client with acks=0 may close the connection as soon as
// it has written, and its records must still be stored.
func (c *conn) holdBatch(call *produceCall, b *producedBatch, gates *bound.Set, deadline time.Time) {
	ctx, cancel := context.WithDeadline(c.ctx, deadline)
	defer cancel()
	var caller bound.Caller
	caller.Init(ctx, false, func() bool { return false }, func() { c.prepareToWait(call) })

	ticket, err := caller.Admit(ctx, gates, b.partition.Topic().Name(), loadOf(b.records), nil)
	b.ticket = ticket
	b.hasRoom = err == nil
	if full, isFull := errors.AsType[*kafka.FullError](err); isFull {
		b.refusal = full
	}
	if err != nil && ctx.Err() != nil {
		c.noteHoldInVain(call, b.partition)
	}
}

// prepareToWait sends the answers to earlier requests. It also gives back the room that the call's other batches have taken, though they
// keep their right to pass. No reader can free that room, so calls could wait for each other, or for themselves at the gate of a queue.
func (c *conn) prepareToWait(call *produceCall) {
	for i := range call.batches {
		call.batches[i].ticket.Settle()
	}
	if c.flush() != nil {
		c.hangUp()
	}
}

// moveFrameToHold takes a large request out of requestMemory, so that held requests cannot keep out those of other topics. It reports
// whether the request may be held.
func (c *conn) moveFrameToHold() bool {
	if c.frame == nil || c.holder.ownsFrame {
		return true
	}
	if c.holdMemory.tryAcquire(len(*c.frame)) != nil {
		return false
	}
	c.requestMemory.free(len(*c.frame))
	c.holder.ownsFrame = true
	return true
}

// noteHoldInVain ends the holds at a partition, and at the others of its topic that are full. Their reader is probably the same, and a client that has a
// request under way for each would otherwise wait for the sum of the holds.
func (c *conn) noteHoldInVain(call *produceCall, held *broker.Partition) {
	h := &c.holder
	if h.inVain == nil {
		h.inVain = map[*bound.Set]vainHold{}
		h.place = bound.NewPlaceID()
	}
	maps.DeleteFunc(h.inVain, func(_ *bound.Set, v vainHold) bool { return !v.isRecent() })
	note := func(gates *bound.Set) {
		if h.wasInVain(gates) {
			return
		}
		if reading, err := gates.Read(c.ctx); err == nil && reading.Room <= 0 {
			isRecurring := h.inVain[gates].hasRoomCome && h.hasSeveralTopics && call.acks != 0
			h.inVain[gates] = vainHold{refusedAt: time.Now(), isRecurring: isRecurring}
		}
	}
	note(held.Gates())
	for _, p := range held.Topic().UsedPartitions() {
		note(p.Gates())
	}
}

func (h *holder) wasInVain(gates *bound.Set) bool {
	v, ok := h.inVain[gates]
	return ok && v.isRecent() && !v.hasRoomCome
}

func (h *holder) noteTopic(name string) {
	h.firstTopic = cmp.Or(h.firstTopic, name)
	h.hasSeveralTopics = h.hasSeveralTopics || name != h.firstTopic
}

// passAfterHold is passBounds for a batch without a producer id, whether or not it was held.
func (c *conn) passAfterHold(b *producedBatch, gates *bound.Set, load bound.Load) (bound.Ticket, error) {
	switch {
	case b.refusal != nil:
		return bound.Ticket{}, b.refusal
	case !b.ticket.IsZero():
		ticket := b.ticket
		b.ticket = bound.Ticket{}
		return ticket, nil
	case b.hasRoom:
		return gates.Force(load), nil
	case c.holder.wasInVain(gates):
		return c.tryAfterHoldInVain(gates, load)
	}
	if ticket, ok := gates.Take(load); ok {
		return ticket, nil
	}
	return gates.Try(c.ctx, load)
}

// tryAfterHoldInVain keeps the connection a place in line, or the calls that wait would take all the room that comes.
func (c *conn) tryAfterHoldInVain(gates *bound.Set, load bound.Load) (bound.Ticket, error) {
	h := &c.holder
	ticket, err := gates.TryInLine(c.ctx, load, h.place)
	v := h.inVain[gates]
	if err == nil {
		v.hasRoomCome = !v.isRecurring
	} else {
		v.refusedAt = time.Now()
	}
	h.inVain[gates] = v
	return ticket, err
}
