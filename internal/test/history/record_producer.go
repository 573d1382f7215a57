package history

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// send is one record that was given to a producer.
type send struct {
	call     call
	sender   *sender
	index    int // in its call
	topic    string
	content  content
	sequence int64
	returned tick // of the call
	ended    tick // of the outcome
	receipt  stream.Receipt
	err      error
}

func (s *send) String() string { return fmt.Sprintf("record %v of %v", s.content, s.call) }

func (s *send) position() position {
	return position{stream.TopicPartition{Topic: s.receipt.Topic, Partition: s.receipt.Partition}, s.receipt.Offset}
}

// isOfProcessor reports whether a processor has sent it in a transaction, which it repeats by itself if that fails.
func (s *send) isOfProcessor() bool {
	return strings.HasPrefix(s.sender.config.TransactionalID, kafka.StateTopicPrefix)
}

// opaque reports whether an interceptor may have changed the record.
func (s *send) opaque() bool { return len(s.sender.config.Interceptors) > 0 }

// sender records for a producer or a transaction.
type sender struct {
	inner   stream.Sender
	session *Session
	config  *stream.ProducerConfig // identifies the producer
	txn     *transaction           // nil for a producer
	// unreported stands in for that of the producer, to which every record of a sender has a callback.
	unreported client.Unreported
}

// begin notes that a call sends rs. The sends of a stopped session stay out of the history.
func (p *sender) begin(name string, rs ...stream.Record) []*send {
	p.session.onCall()
	c := newCall(name)
	h := p.session.history
	sends := make([]*send, len(rs))
	h.note(func(now tick) {
		c.began = now
		for i := range rs {
			sends[i] = &send{
				call: c, sender: p, index: i, topic: rs[i].Topic, content: contentOf(&rs[i]), sequence: rs[i].Sequence,
				returned: never, ended: never,
			}
		}
		if p.session.stopped != never {
			return
		}
		h.sends = append(h.sends, sends...)
		if p.txn != nil {
			p.txn.sends = append(p.txn.sends, sends...)
		}
	})
	return sends
}

// end notes the outcome of a send.
func (p *sender) end(s *send, r stream.Receipt, err error) {
	err = p.session.noteFailure(err)
	p.session.noteAlive(func(now tick) {
		if s.ended != never {
			p.session.history.found.add(duplication, "%v got two outcomes", s)
		}
		s.returned = min(s.returned, now)
		s.ended = now
		s.receipt = r
		s.err = err
		if err == nil {
			p.session.progress++
		}
	})
}

func (p *sender) Produce(ctx context.Context, r *stream.Record, callback func(stream.Receipt, error)) {
	s := p.begin("Produce", *r)[0]
	isForFlush := p.txn == nil && cmp.Or(r.Acks, p.config.Acks) != stream.AcksNone
	p.inner.Produce(p.session.expire(ctx), r, func(r stream.Receipt, err error) {
		p.end(s, r, err)
		if callback != nil {
			callback(r, err)
		} else if err != nil && isForFlush {
			p.unreported.Add(slog.New(slog.DiscardHandler), err)
		}
	})
	p.session.noteAlive(func(now tick) { s.returned = min(s.returned, now) })
}

func (p *sender) ProduceSync(ctx context.Context, r *stream.Record) (stream.Receipt, error) {
	s := p.begin("ProduceSync", *r)[0]
	receipt, err := p.inner.ProduceSync(p.session.expire(ctx), r)
	p.end(s, receipt, err)
	return receipt, err
}

func (p *sender) ProduceAll(ctx context.Context, rs []stream.Record, out []stream.Result) ([]stream.Result, error) {
	sends := p.begin("ProduceAll", rs...)
	out, err := p.inner.ProduceAll(p.session.expire(ctx), rs, out)
	for i := range min(len(out), len(sends)) {
		p.end(sends[i], out[i].Receipt, out[i].Err)
	}
	return out, err
}

// producer is a recorded Producer.
type producer struct {
	sender
	innerProducer
}

// innerProducer puts the producer's methods one level below those of sender, which so take precedence.
type innerProducer struct{ stream.Producer }

func (s *Session) NewProducer(ctx context.Context, c stream.ProducerConfig) (stream.Producer, error) {
	s.onCall()
	p, err := s.Client.NewProducer(ctx, c)
	if err != nil {
		return nil, err
	}
	return &producer{sender{inner: p, session: s, config: &c}, innerProducer{p}}, nil
}

func (p *producer) Flush(ctx context.Context) error {
	p.session.onCall()
	if err := p.Producer.Flush(p.session.expire(ctx)); err != nil {
		return err
	}
	return p.unreported.Take()
}

func (p *producer) Close(ctx context.Context) error {
	if ctx != nil && ctx.Err() == nil { // the fault stands for a deadline that passes during the call
		ctx = client.WithoutGrace(p.session.expire(ctx))
	}
	return errors.Join(p.Producer.Close(ctx), p.unreported.Take())
}

func (p *producer) Begin(ctx context.Context) (stream.Txn, error) {
	p.session.onCall()
	tx, err := p.Producer.Begin(p.session.expire(ctx))
	if err != nil {
		return nil, err
	}
	return p.session.newTxn(tx, p.config), nil
}

type groupPartition struct {
	group string
	stream.TopicPartition
}

// transaction is a recorded Txn.
type transaction struct {
	sender
	innerTxn
	process   bool // Process commits it, and does not tell the outcome
	opened    tick
	sends     []*send
	offsets   map[groupPartition]int64
	inputs    []*delivery // that offsets cover for certain
	commit    call        // the last attempt; zero: none
	commitErr error
	committed tick
	aborted   bool
}

// innerTxn is to transaction what innerProducer is to producer.
type innerTxn struct{ stream.Txn }

func (s *Session) newTxn(inner stream.Txn, c *stream.ProducerConfig) *transaction {
	tx := &transaction{innerTxn: innerTxn{inner}, committed: never}
	tx.sender = sender{inner: inner, session: s, config: c, txn: tx}
	s.history.note(func(now tick) {
		tx.opened = now
		s.history.txns = append(s.history.txns, tx)
	})
	return tx
}

func (tx *transaction) SendOffsets(ctx context.Context, g stream.GroupMetadata, o stream.Offsets) error {
	h := tx.session.history
	tx.session.beginCommit(newCall("SendOffsets"), g.Group, nil, o)
	if err := tx.Txn.SendOffsets(tx.session.expire(ctx), g, o); err != nil {
		return tx.session.noteFailure(err)
	}
	h.note(func(tick) {
		for tp, at := range o {
			put(&tx.offsets, groupPartition{g.Group, tp}, at.Offset)
		}
		for _, r := range h.readers {
			if r.config.Group == g.Group && r.session == tx.session && r.processor == client.ProcessorReaderOf(ctx) {
				tx.inputs = append(tx.inputs, r.takeCovered(g, o)...)
			}
		}
	})
	return nil
}

func (tx *transaction) Commit(ctx context.Context) error {
	tx.session.onCall()
	c := newCall("Commit")
	tx.session.history.note(func(now tick) {
		c.began = now
		tx.commit = c
	})
	err := tx.session.noteFailure(tx.Txn.Commit(tx.session.expire(ctx)))
	tx.session.noteAlive(func(now tick) {
		if err == nil {
			tx.committed = now
		}
		if !errors.Is(err, stream.ErrTxnDone) {
			tx.commitErr = err
		}
	})
	return err
}

func (tx *transaction) Abort(ctx context.Context) error {
	tx.session.onCall()
	err := tx.Txn.Abort(tx.session.expire(ctx))
	tx.session.noteAlive(func(tick) {
		if err == nil && tx.committed == never {
			tx.aborted = true
		}
	})
	return err
}
