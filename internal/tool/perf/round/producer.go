package round

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/tool/host"
	"github.com/runnelmq/runnel/internal/tool/perf/workload"
	"github.com/runnelmq/runnel/stream"
)

// A burst is some records in a row that share their due time. Only the last one is timed, which spares the others the clock and a
// callback of their own.
type burst struct {
	due     time.Duration
	records int64
}

const (
	// A burst has up to so many records and bytes. With a rate, its records are due within burstTime.
	burstRecords = 32
	burstBytes   = 4 << 10
	burstTime    = 10 * time.Microsecond
	// blockedTime is how long a burst must take to count as a wait for the client.
	blockedTime = time.Millisecond
	// maxTransactionTime ends a transaction of slow records well before its timeout.
	maxTransactionTime = 10 * time.Second
)

// A producer sends the records of one goroutine.
type producer struct {
	round  *round
	topic  *topic
	turn   int // among the producers of all topics
	client stream.Producer
	meter  *meter

	generator generator
	burstSize int64
	check     func(stream.Receipt, error) // the callback of a record that is not timed
	alarm     *host.Alarm
	window    window
	filled    int64 // the records of the backlog

	txn         stream.Txn // nil unless one is open
	txnSize     int64      // the records of a transaction, or 0
	uncommitted []burst
	txnRecords  int64

	// sent counts a record before the client gets it, and idle is the nanoseconds for which the producer has waited.
	sent, idle atomic.Int64
	// The padding keeps the callbacks' counter from the cache lines of the producer's goroutine.
	_            [64]byte
	acknowledged atomic.Int64
	_            [64]byte
}

func (r *round) newProducer(t *topic) *producer {
	w := r.Workload
	p := &producer{round: r, topic: t, turn: len(r.producers), meter: r.meters.pick()}
	p.generator = newGenerator(w, r.Values, t.name, len(t.producers), uint64(p.turn))
	p.check = func(_ stream.Receipt, err error) {
		if err != nil {
			r.fail(p.wrap(err))
		}
	}
	return p
}

func (r *round) producerCount() int64 { return int64(r.Workload.Topics) * int64(r.Workload.Producers) }

func (p *producer) wrap(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("producing to %s: %w", p.topic.name, err)
}

// openProducers gives each producer of a topic its client. Those that wait for each record share one, as the goroutines of a service do.
func (r *round) openProducers(ctx context.Context, t *topic) (err error) {
	w := r.Workload
	for i, p := range t.producers {
		if i > 0 && w.Send == workload.Waiting && w.Transaction == 0 {
			p.client = t.producers[0].client
			continue
		}
		config := stream.ProducerConfig{
			Acks: w.Acks, Compression: w.Compression, Linger: w.Linger, BatchSize: int(w.BatchSize), MaxMessageBytes: r.messageLimit(),
		}
		hidden.Of(&config).SendsAcks = true
		if w.Transaction > 0 {
			config.TransactionalID = fmt.Sprintf("%s-p%d", t.name, i)
			config.Acks = stream.AcksDefault
		}
		if p.client, err = r.client.NewProducer(ctx, config); err != nil {
			p.client = nil
			return p.wrap(err)
		}
	}
	return nil
}

// fill writes the producer's share of the backlog, in bulk. size is the mean bytes of a record.
func (p *producer) fill(ctx context.Context, records int64, size float64) error {
	const bytesPerCommit = 1 << 20 // small transactions would take long, and are not measured here
	p.round.wanted.Add(records)
	p.burstSize = burstRecords
	if each := int64(p.round.Workload.Transaction); each > 0 {
		p.txnSize = max(each, int64(bytesPerCommit/size))
	}
	for p.filled < records && ctx.Err() == nil {
		b := burst{unmeasured, min(p.nextSize(), records-p.filled)}
		if err := p.send(ctx, b, workload.InBulk); err != nil {
			return err
		}
		p.filled += b.records
	}
	return p.flush(ctx)
}

// run sends records until the measurement has ended, and returns when all are acknowledged. size is the mean bytes of a record.
func (p *producer) run(ctx context.Context, size float64) error {
	r, w := p.round, p.round.Workload
	p.burstSize = int64(min(burstBytes/size, burstRecords))
	next := p.awaitRoom
	if w.Rate > 0 {
		p.burstSize = min(p.burstSize, int64(w.Rate*burstTime.Seconds())/r.producerCount())
		next = p.awaitDue
		p.alarm = r.newAlarm()
		defer p.alarm.Close()
	}
	if p.burstSize < 1 || w.Send == workload.Waiting {
		p.burstSize = 1
	}
	p.txnSize = int64(w.Transaction)
	p.window = p.newWindow(size)

	for now := r.now(); ; {
		due, woke, ok := next(ctx, now)
		if !ok {
			break
		}
		records := r.reserve(p.nextSize())
		if records == 0 {
			break
		}
		if err := p.send(ctx, burst{due, records}, w.Send); err != nil {
			return err
		}
		idle := woke - now
		now = r.now()
		if now-woke >= blockedTime {
			idle += now - woke
		}
		if idle > 0 {
			p.idle.Add(int64(idle))
		}
	}
	p.countUnsent()
	return p.flush(ctx)
}

// nextSize returns the number of records of the next burst.
func (p *producer) nextSize() int64 {
	if p.txnSize > 0 {
		return min(p.burstSize, p.txnSize-p.txnRecords)
	}
	return p.burstSize
}

// reserve takes up to so many records from MaxRecords, and returns how many it got. The producers have no fixed shares, since the quickest
// of many would end the round long before the disk is full.
func (r *round) reserve(records int64) int64 {
	wanted := r.wanted.Add(records)
	if wanted >= r.MaxRecords/4 {
		r.warm.give()
	}
	excess := wanted - r.MaxRecords
	if excess < 0 {
		return records
	}
	r.full.give()
	return max(records-excess, 0)
}

// send gives a burst to the client. It begins and commits transactions as they are due.
func (p *producer) send(ctx context.Context, b burst, how workload.Send) (err error) {
	if p.txnSize > 0 && p.txn == nil {
		if p.txn, err = p.client.Begin(ctx); err != nil {
			return p.wrap(err)
		}
	}
	p.sent.Add(b.records)

	var sender stream.Sender = p.client
	if p.txn != nil {
		sender = p.txn
	}
	if how == workload.Waiting {
		if err := p.sendAndWait(ctx, sender, p.generator.next(b.due)); err != nil {
			return p.wrap(err)
		}
	} else {
		p.sendInBulk(ctx, sender, b)
	}
	switch {
	case p.txn != nil:
		return p.addToTransaction(ctx, b)
	case how == workload.Waiting:
		p.acknowledge(b)
	}
	return nil
}

// sendAndWait sends a job with an id as a program does, which also waits to hear whether it is a duplicate. That needs the record's offset.
func (p *producer) sendAndWait(ctx context.Context, sender stream.Sender, record *stream.Record) (err error) {
	if w := &p.round.Workload; w.HasJobIDs && p.txn == nil && w.Acks != stream.AcksNone {
		_, err = p.topic.jobs.Enqueue(ctx, p.client, record)
	} else {
		_, err = sender.ProduceSync(ctx, record)
	}
	return err
}

// traffic sums up what the clients of all producers have sent.
func (r *round) traffic() (sum Traffic) {
	for i, p := range r.producers {
		if i > 0 && p.client == r.producers[i-1].client {
			continue
		}
		m := p.client.Metrics()
		sum.Add(Traffic{Records: m.Records, Batches: m.Batches, Bytes: m.Bytes, CompressedBytes: m.WrittenBytes})
	}
	return sum
}

func (p *producer) sendInBulk(ctx context.Context, sender stream.Sender, b burst) {
	for range b.records - 1 {
		sender.Produce(ctx, p.generator.next(b.due), p.check)
	}
	last := p.check
	if p.txn == nil { // otherwise the commit acknowledges the records
		last = func(receipt stream.Receipt, err error) {
			p.check(receipt, err)
			p.acknowledge(b)
		}
	}
	sender.Produce(ctx, p.generator.next(b.due), last)
}

func (p *producer) addToTransaction(ctx context.Context, b burst) error {
	p.uncommitted = append(p.uncommitted, b)
	p.txnRecords += b.records
	isSlow := b.due != unmeasured && p.round.Workload.Rate > 0 && p.nextDue()-p.uncommitted[0].due > maxTransactionTime
	if p.txnRecords < p.txnSize && !isSlow {
		return nil
	}
	return p.flush(ctx)
}

// flush returns when all records are acknowledged.
func (p *producer) flush(ctx context.Context) error {
	if p.txn == nil {
		return p.wrap(p.client.Flush(ctx))
	}
	if err := p.txn.Commit(ctx); err != nil {
		return p.wrap(err)
	}
	for _, b := range p.uncommitted {
		p.acknowledge(b)
	}
	p.txn = nil
	p.txnRecords = 0
	p.uncommitted = p.uncommitted[:0]
	return nil
}

// acknowledge counts and times a burst. It may be called from any goroutine.
func (p *producer) acknowledge(b burst) {
	p.acknowledged.Add(b.records)
	if b.due == unmeasured {
		return
	}
	r := p.round
	took := r.now() - b.due
	r.meters.noteQuickest(took)
	if r.isMeasured(b.due) {
		p.meter.Lock()
		p.meter.ack.AddTimes(took, b.records)
		p.meter.Unlock()
	}
}

// mustStop reports whether a record with this due time is not to be sent.
func (p *producer) mustStop(ctx context.Context, due time.Duration) bool {
	return int64(due) >= p.round.until.Load() || chans.IsClosed(p.round.hurry.c) || chans.IsClosed(ctx.Done())
}
