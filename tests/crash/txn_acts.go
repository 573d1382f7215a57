package crash

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/runnelmq/runnel/stream"
)

type txnAct struct {
	name string
	do   func(ctx context.Context) error
}

// acts are the steps of a script. Each runs twice, in random order, so that partitions get writes after being idle for
// some transactions.
func (x *txnRun) acts() []txnAct {
	first, second := txnNames[0], txnNames[1]
	return []txnAct{
		{"commit", func(ctx context.Context) error { return x.transact(ctx, first, txnParts, true) }},
		{"commit in one partition", func(ctx context.Context) error { return x.transact(ctx, first, x.some(1), true) }},
		{"abort", func(ctx context.Context) error { return x.transact(ctx, first, txnParts, false) }},
		{"abort in one partition", func(ctx context.Context) error { return x.transact(ctx, second, x.some(1), false) }},
		{"two at once", x.together},
		{"left open", func(ctx context.Context) error { return x.leaveOpen(ctx, second) }},
		{"taken over", func(ctx context.Context) error { return x.takeOver(ctx, first) }},
		{"ended by an operator", func(ctx context.Context) error { return x.abortByAdmin(ctx, second) }},
		{"commit with offsets", func(ctx context.Context) error { return x.consume(ctx, first, true) }},
		{"abort with offsets", func(ctx context.Context) error { return x.consume(ctx, second, false) }},
		{"process", x.process},
		{"outside of transactions", x.sendPlain},
		{"offsets outside of transactions", x.commit},
		{"close and open", func(ctx context.Context) error { return x.reopen(ctx) }},
		{"kill and open", func(ctx context.Context) error {
			return errors.Join(x.leaveOpen(ctx, first), x.crashAndOpen(keepKilled))
		}},
		{"power cut and open", func(ctx context.Context) error {
			return errors.Join(x.leaveOffsets(ctx, second), x.crashAndOpen(keepRandom))
		}},
	}
}

// some returns n of the partitions.
func (x *txnRun) some(n int) (tps []stream.TopicPartition) {
	for _, i := range x.r.Perm(len(txnParts))[:n] {
		tps = append(tps, txnParts[i])
	}
	return tps
}

// producer returns the producer of an id. With anew it creates one, which fences the old producer and aborts its open
// transaction. The epoch or the producer id must then be new. (D4)
func (x *txnRun) producer(ctx context.Context, id string, anew bool) (stream.Producer, error) {
	if p := x.ids[id]; p != nil && !anew {
		return p, nil
	}
	x.expectAbort(id)
	p, err := x.eng.NewProducer(ctx, txnProducer(id))
	if err != nil {
		return nil, fmt.Errorf("D4: producer of %s: %w", id, err)
	}
	x.ids[id] = p
	return p, x.checkEpoch(ctx, id, true)
}

// txnProducer configures the producer of an id, so that a stall of a minute aborts nothing.
func txnProducer(id string) stream.ProducerConfig {
	return stream.ProducerConfig{
		TransactionalID: id, TransactionTimeout: 15 * time.Minute, Partitioner: stream.ManualPartitioner(),
	}
}

// expectAbort records that an id's open transaction, if any, is about to be aborted from outside.
func (x *txnRun) expectAbort(id string) {
	if t := x.live[id]; t != nil {
		x.update(func(w *txnModel) { w.ending(t.n, txnAborted) })
		x.stats.Undone++
		delete(x.live, id)
	}
}

// checkEpoch records the epoch of an id, which must be later than the last one.
func (x *txnRun) checkEpoch(ctx context.Context, id string, later bool) error {
	all, err := x.eng.Admin().Transactions(ctx)
	if err != nil {
		return fmt.Errorf("D4: transactions: %w", err)
	}
	i := slices.IndexFunc(all, func(i stream.TxnInfo) bool { return i.TransactionalID == id })
	if i < 0 {
		return fmt.Errorf("D4: id %s is not listed", id)
	}
	is := txnID{all[i].ProducerID, all[i].ProducerEpoch}
	x.update(func(w *txnModel) {
		was, ok := w.IDs[id]
		if ok && later && is.Producer == was.Producer && is.Epoch <= was.Epoch {
			err = fmt.Errorf("D4: id %s was at %+v, and got %+v", id, was, is)
		}
		w.IDs[id] = is
	})
	return err
}

// begin begins a transaction.
func (x *txnRun) begin(ctx context.Context, id string) (*openTxn, error) {
	p, err := x.producer(ctx, id, x.live[id] != nil)
	if err != nil {
		return nil, err
	}
	tx, err := p.Begin(ctx)
	if err != nil {
		return nil, fmt.Errorf("D1: begin: %w", err)
	}
	t := &openTxn{tx: tx}
	x.update(func(w *txnModel) { t.n = w.addTxn(txnPast{}) })
	x.live[id] = t
	x.stats.Txns++
	return t, nil
}

// nextRecord returns the next random record of a transaction.
func (x *txnRun) nextRecord(n int, tp stream.TopicPartition) (rec *stream.Record, offset int64) {
	x.update(func(w *txnModel) {
		value := append(fmt.Appendf(nil, "%d/%d/", n, w.Txns[n].Records), fill(x.r, x.r.IntN(400))...)
		key := []byte{byte('a' + x.r.IntN(4))}
		offset = w.sending(n, tp, key, value)
		rec = &stream.Record{Topic: tp.Topic, Partition: tp.Partition, Key: key, Value: value}
	})
	return rec, offset
}

// sendRecords sends a few records to each of the partitions, in one of the three ways.
func (x *txnRun) sendRecords(ctx context.Context, n int, tx stream.Sender, tps []stream.TopicPartition) error {
	return x.sendAs(ctx, n, tx, tps, sendHow(x.r.IntN(3)))
}

type sendHow int

const (
	sendOne sendHow = iota
	sendAll
	sendAsync
)

func (x *txnRun) sendAs(ctx context.Context, n int, tx stream.Sender, tps []stream.TopicPartition, how sendHow) error {
	var rs []stream.Record
	var offsets []int64
	for range between(x.r, 1, 2) {
		for _, tp := range tps {
			rec, offset := x.nextRecord(n, tp)
			switch how {
			case sendOne:
				rc, err := tx.ProduceSync(ctx, rec)
				if err != nil || rc.Offset != offset {
					return fmt.Errorf("A5: the record for %v at %d got %+v, error %v", tp, offset, rc, err)
				}
			case sendAsync:
				tx.Produce(ctx, rec, nil)
			}
			rs, offsets = append(rs, *rec), append(offsets, offset)
		}
	}
	if how != sendAll {
		return nil
	}
	out, err := tx.ProduceAll(ctx, rs, nil)
	for i, res := range out {
		if res.Err == nil && res.Receipt.Offset != offsets[i] {
			err = fmt.Errorf("A5: the record at %d got %+v", offsets[i], res.Receipt)
		}
	}
	return err
}

// finish ends the transaction of an id.
func (x *txnRun) finish(ctx context.Context, id string, commit bool) (err error) {
	t := x.live[id]
	delete(x.live, id)
	if commit {
		x.update(func(w *txnModel) { w.ending(t.n, txnCommitting) })
		if err = t.tx.Commit(ctx); err == nil {
			x.update(func(w *txnModel) { w.Txns[t.n].State = txnCommitted })
			x.stats.Commits++
		}
	} else {
		if err = x.ids[id].Flush(ctx); err != nil { // Abort drops records that are still buffered
			return err
		}
		x.update(func(w *txnModel) { w.ending(t.n, txnAborted) })
		x.stats.Undone++
		err = t.tx.Abort(ctx)
	}
	if err != nil {
		return fmt.Errorf("D1: end of a transaction, commit %t: %w", commit, err)
	}
	return x.checkEpoch(ctx, id, false)
}

// transact runs a whole transaction.
func (x *txnRun) transact(ctx context.Context, id string, tps []stream.TopicPartition, commit bool) error {
	t, err := x.begin(ctx, id)
	if err != nil {
		return err
	}
	if err := x.sendRecords(ctx, t.n, t.tx, tps); err != nil {
		return err
	}
	return x.finish(ctx, id, commit)
}

// leaveOpen leaves a transaction open, with its records in the logs.
func (x *txnRun) leaveOpen(ctx context.Context, id string) error {
	t, err := x.begin(ctx, id)
	if err != nil {
		return err
	}
	if err := x.sendRecords(ctx, t.n, t.tx, x.some(2)); err != nil {
		return err
	}
	return x.ids[id].Flush(ctx)
}

// together runs two overlapping transactions on the same partitions.
func (x *txnRun) together(ctx context.Context) error {
	commit := x.r.IntN(4)
	for range 2 {
		for _, id := range txnNames {
			if x.live[id] == nil {
				if _, err := x.begin(ctx, id); err != nil {
					return err
				}
			}
			t := x.live[id]
			if err := errors.Join(x.sendRecords(ctx, t.n, t.tx, x.some(2)), x.ids[id].Flush(ctx)); err != nil {
				return err
			}
		}
	}
	for i, id := range txnNames {
		if err := x.finish(ctx, id, commit>>i&1 == 1); err != nil {
			return err
		}
	}
	return nil
}

// takeOver fences a producer that has an open transaction. That producer must get an error.
func (x *txnRun) takeOver(ctx context.Context, id string) error {
	if err := x.leaveOpen(ctx, id); err != nil {
		return err
	}
	old := x.live[id].tx
	if _, err := x.producer(ctx, id, true); err != nil {
		return err
	}
	if err := old.Commit(ctx); !errors.Is(err, stream.ErrFenced) {
		return fmt.Errorf("D4: the commit of a producer whose id was taken over: %w", err)
	}
	return x.transact(ctx, id, x.some(2), true)
}

// abortByAdmin aborts an open transaction from outside its producer.
func (x *txnRun) abortByAdmin(ctx context.Context, id string) error {
	if err := x.leaveOpen(ctx, id); err != nil {
		return err
	}
	t := x.live[id]
	w := x.model()
	var at stream.TopicPartition
	for at = range w.Txns[t.n].Marks {
		break
	}
	x.expectAbort(id)
	if err := x.eng.Admin().AbortTransaction(ctx, at, w.IDs[id].Producer); err != nil {
		return fmt.Errorf("D3: abort by an operator: %w", err)
	}
	if err := t.tx.Commit(ctx); !errors.Is(err, stream.ErrTxnAborted) {
		return fmt.Errorf("D4: the commit of a transaction that was aborted: %w", err)
	}
	if err := t.tx.Abort(ctx); err != nil {
		return fmt.Errorf("D4: the abort of a transaction that was aborted: %w", err)
	}
	return nil
}

// sendPlain sends a record outside of transactions.
func (x *txnRun) sendPlain(ctx context.Context) (err error) {
	p, err := x.eng.NewProducer(ctx, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()})
	if err != nil {
		return fmt.Errorf("A1: producer: %w", err)
	}
	defer func() { err = errors.Join(err, p.Close(ctx)) }()
	for _, tp := range x.some(2) {
		if err := x.sendOne(ctx, p, tp); err != nil {
			return err
		}
	}
	return nil
}

func (x *txnRun) sendOne(ctx context.Context, p stream.Producer, tp stream.TopicPartition) error {
	var n int
	x.update(func(w *txnModel) { n = w.addTxn(txnPast{Plain: true, State: txnCommitting}) })
	rec, offset := x.nextRecord(n, tp)
	rc, err := p.ProduceSync(ctx, rec)
	if err != nil || rc.Offset != offset {
		return fmt.Errorf("A5: the record for %v at %d got %+v, error %v", tp, offset, rc, err)
	}
	x.update(func(w *txnModel) { w.Txns[n].State = txnCommitted })
	return nil
}

// reopen closes the engine, which aborts open transactions, and opens it again.
func (x *txnRun) reopen(ctx context.Context) error {
	if err := errors.Join(x.leaveOpen(ctx, txnNames[0]), x.leaveOffsets(ctx, txnNames[1])); err != nil {
		return err
	}
	for _, id := range txnNames {
		x.expectAbort(id)
	}
	if err := x.closeEngine(); err != nil {
		return err
	}
	return x.open()
}

// resume checks that after a crash every id and a new one can commit and abort, and a new consumer can resume the
// group. (D4)
func (x *txnRun) resume(ctx context.Context) error {
	for _, id := range txnNames {
		if err := x.transact(ctx, id, x.some(between(x.r, 1, 2)), chance(x.r, 0.7)); err != nil {
			return err
		}
	}
	if err := x.consume(ctx, "new", chance(x.r, 0.7)); err != nil {
		return err
	}
	w := x.model()
	return w.verify(ctx, x.eng, false)
}
