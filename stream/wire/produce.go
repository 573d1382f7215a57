package wire

import (
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/bound"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/copies/replica"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/log"
	"github.com/runnelmq/runnel/txn"
)

const acksAll = -1

// minRemoteWait is how long a request waits for the object store even if the request's own timeout is shorter. Clients choose that
// timeout for replicas in the same data centre.
const minRemoteWait = 5 * time.Second

// produceCall is a Produce request on its way to its response.
type produceCall struct {
	header
	txnID    string
	acks     int16
	overhead int // bytes of the request that are no records
	listed   int // invalid records, for maxListed
	batches  []producedBatch
	resp     kmsg.ProduceResponse // has an entry for each batch, in the same order

	waitedForQueues time.Duration

	// With stream.Remote.Sync, the object store takes the place of Kafka's replicas.
	timeout  time.Duration   // of the wait for the object store; see also maxHold
	barrier  replica.Barrier // 0: the answer does not wait
	deadline time.Time
}

type producedBatch struct {
	topic, index int               // its place in the response
	records      []byte            // aliases the request
	jobs         int64             // records with an id or a due time, if the topic has a queue
	isExempt     bool              // Runnel's client says that it must pass the bounds; see bound.Tag
	place        bound.PlaceID     // if not 0, Runnel's client only asks for its turn, and records is ignored
	partition    *broker.Partition // see partitionOf

	// The result of holdForRoom, if it has one. A batch that has room may have no ticket.
	hasRoom bool
	ticket  bound.Ticket
	refusal error

	// unsynced is the log, if the answer has to wait until that is durable up to end.
	unsynced *broker.LogHandle
	end      int64
}

func (b producedBatch) isUnsynced() bool { return b.unsynced != nil }

var produceCalls = sync.Pool{New: func() any { return new(produceCall) }}

// large reports whether p takes too much memory to be reused, or to overlap with later calls.
func (p *produceCall) large() bool {
	return len(p.batches)+len(p.resp.Topics) > 1024 || p.overhead > 32<<10 || p.listed > 0
}

func (p *produceCall) free() {
	if !p.large() && len(p.resp.Topics) <= 16 { // each topic keeps its own memory
		clear(p.batches)
		produceCalls.Put(p)
	}
}

// decode reads the request, and lays out the response. It does not use kmsg: a request may have 100 MiB, so its counts
// need a tighter bound than its size.
func (p *produceCall) decode(h header, body []byte) error {
	p.header = h
	p.batches = p.batches[:0]
	p.overhead = len(body)
	p.listed = 0
	p.resp = kmsg.ProduceResponse{Version: h.version, Topics: p.resp.Topics[:0]}
	d := decoder{kbin.Reader{Src: body}, p.resp.IsFlexible()}
	d.skipTags()
	if h.version >= 3 {
		p.txnID = d.text(p.txnID)
	}
	p.acks = d.Int16()
	p.timeout = time.Duration(d.Int32()) * time.Millisecond
	p.barrier = 0
	topics := d.length()
	for i := 0; i < topics && d.Ok(); i++ {
		p.resp.Topics = slices.Grow(p.resp.Topics, 1)[:i+1]
		t := &p.resp.Topics[i]
		if h.version >= 13 {
			t.TopicID = d.Uuid()
		} else {
			t.Topic = d.text(t.Topic)
		}
		t.Partitions = t.Partitions[:0]
		n := d.length()
		if n > maxEntries-topics-len(p.batches) {
			return errTooManyEntries
		}
		for j := 0; j < n && d.Ok(); j++ {
			answer := kmsg.NewProduceResponseTopicPartition()
			answer.Partition = d.Int32()
			t.Partitions = append(t.Partitions, answer)
			records := d.Span(d.length())
			p.overhead -= len(records)
			tag, isExempt := d.findTag(bound.Tag)
			p.batches = append(p.batches, producedBatch{topic: i, index: j, records: records, isExempt: isExempt, place: bound.DecodePlace(tag)})
		}
		d.skipTags()
	}
	d.skipTags()
	return d.Complete()
}

func (p *produceCall) answer(b *producedBatch) *kmsg.ProduceResponseTopicPartition {
	return &p.resp.Topics[b.topic].Partitions[b.index]
}

func (p *produceCall) fail(b *producedBatch, err error) {
	a := p.answer(b)
	a.BaseOffset = -1
	a.LogAppendTime = -1
	a.ErrorMessage = errorMessage(err)
	tagRefusal(a, err)
	switch {
	case errors.Is(err, kafka.ErrConcurrentTxns) && p.version < 12: // older clients do not retry that code here
		err = kerr.NotEnoughReplicas
	case errors.Is(err, kafka.ErrCorrupt): // the log is damaged, not the client's batch
		err = kafka.ErrStorage
	}
	a.ErrorCode = partitionCode(err, p.version >= 4)
}

func (c *conn) produce(h header, body []byte) error {
	p := produceCalls.Get().(*produceCall)
	if err := p.decode(h, body); err != nil {
		return err
	}
	c.holdForRoom(p)
	c.enterTxnAtOnce(p)
	c.preparePartitions(p)
	p.waitedForQueues = 0
	var failure error
	for i := range p.batches {
		b := &p.batches[i]
		if b.place != 0 {
			c.askForTurn(p, b)
			continue
		}
		err := c.appendBatch(p, b)
		b.ticket.Settle() // of a batch that has failed before the bounds
		if err != nil {
			p.fail(b, err)
		}
		if err != nil && !errors.Is(err, kafka.ErrFull) { // to close the connection would drop the records for other topics too
			failure = err
		}
		c.witnessBatch(p, b, err)
		b.records = nil
	}
	c.witnessProduce(p)
	p.resp.ThrottleMillis = c.throttle(&c.produceQuota, len(body))
	if p.acks == 0 {
		p.free()
		return failure // as in Kafka: only a closed connection makes such a client refresh its metadata
	}
	if c.syncsFirst(p) && c.b.Remote.Syncs() && slices.ContainsFunc(p.batches, producedBatch.isUnsynced) {
		p.barrier = c.b.Remote.Barrier()
		p.deadline = time.Now().Add(min(max(p.timeout, minRemoteWait), c.o.IdleTimeout))
	}
	return c.acknowledge(p)
}

// preparePartitions prepares those partitions of a request that have not been written to since Open, side by side. It leaves out
// those that are likely to refuse their batch, since a partition without records should have no files.
func (c *conn) preparePartitions(call *produceCall) {
	if len(call.batches) < 2 || call.version < 3 {
		return
	}
	var unprepared []*broker.Partition
	for i := range call.batches {
		b := &call.batches[i]
		p, err := c.partitionOf(call, b)
		if err != nil || p.IsPrepared() {
			continue
		}
		hasBound := p.Gates() != nil
		if !hasBound && len(b.records) <= p.Topic().MaxMessageBytes() && batch.Check(b.records) == nil {
			unprepared = append(unprepared, p)
		}
	}
	c.b.Prepare(unprepared)
}

// partitionOf returns the partition of a batch, and remembers it.
func (c *conn) partitionOf(call *produceCall, b *producedBatch) (_ *broker.Partition, err error) {
	if b.partition == nil || b.partition.Topic().Deleted() {
		t := &call.resp.Topics[b.topic]
		b.partition, err = (&topicRef{t.Topic, t.TopicID, call.version >= 13}).partition(c.b.Catalog, call.answer(b).Partition)
	}
	return b.partition, err
}

func (c *conn) appendBatch(call *produceCall, b *producedBatch) error {
	switch {
	case call.version < 3: // these carry older record formats
		return kerr.UnsupportedVersion
	case call.acks < acksAll || call.acks > 1:
		return kerr.InvalidRequiredAcks
	}
	if err := c.b.Remote.CheckAssurance(); err != nil && c.syncsFirst(call) {
		// Otherwise a client without idempotence would add a duplicate with each retry of a long outage.
		return refusef(kerr.NotEnoughReplicas, "the object store cannot be reached")
	}
	answer := call.answer(b)
	p, err := c.partitionOf(call, b)
	if err != nil {
		return err
	}
	if err := c.admit(call, b, p.Topic()); err != nil {
		return err
	}
	if b.jobs > 0 {
		p.NoteJobs()
	}
	if b.jobs > 0 && !batch.Batch(b.records).Transactional() {
		call.waitedForQueues += c.throttleForQueues(p.Topic().Name(), b.jobs, call.waitedForQueues)
	}
	f, err := p.Log()
	if err != nil {
		return err
	}
	answer.LogStartOffset, _, _ = f.Bounds()
	if bt := batch.Batch(b.records); bt.Transactional() {
		if err := c.enterTxn(call, txn.Producer{ID: bt.ProducerID(), Epoch: bt.ProducerEpoch()}, p); err != nil {
			return err
		}
		c.txnJobs.add(call.txnID, p.Topic().Name(), b.jobs)
	}
	ticket, err := c.passBounds(b, p, f)
	if errors.Is(err, kafka.ErrFull) && call.acks == 0 {
		c.noteDropped(p.Topic(), b.records, err)
	}
	if err != nil {
		return err
	}
	done, err := f.AppendAfterRestore(b.records, log.AppendOptions{Awaited: c.syncsFirst(call)})
	ticket.Settle()
	if err != nil {
		return kafka.Storage(err)
	}
	answer.BaseOffset = done.Base
	if done.Time != 0 {
		answer.LogAppendTime = done.Time
	}
	if c.syncsFirst(call) {
		b.unsynced, b.end = f, done.Last+1
	}
	return nil
}

// syncsFirst reports whether the batches of a call are acknowledged only once they are durable.
func (c *conn) syncsFirst(call *produceCall) bool {
	if call.txnID != "" && call.acks != 0 && c.b.Remote.Syncs() {
		return true // a successor could not tell that it lacks a batch of the transaction
	}
	return call.acks == acksAll && !c.o.AckBeforeSync
}
