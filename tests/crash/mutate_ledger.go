package crash

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/runnelmq/runnel/stream"
)

// ledgerTopic is the transactional topic. The model stores a marker as an empty record, which readers never receive.
const ledgerTopic = "ledger"

var ledgerTP = stream.TopicPartition{Topic: ledgerTopic}

// transact runs a few transactions in the ledger, two at a time, and ends them all, so that no marker is in doubt in
// any directory. The last record makes everything durable.
func (g *goldenMaker) transact(ctx context.Context, e *engineClient) error {
	p := g.want.part(ledgerTP)
	var producers [2]stream.Producer
	for i := range producers {
		var err error
		producers[i], err = e.eng.NewProducer(ctx, stream.ProducerConfig{
			TransactionalID: fmt.Sprint("golden-", i), Partitioner: stream.ManualPartitioner(),
		})
		if err != nil {
			return err
		}
	}
	for range 6 {
		var txs [2]stream.Txn
		for i := range txs {
			var err error
			if txs[i], err = producers[i].Begin(ctx); err != nil {
				return err
			}
		}
		for range between(g.r, 2, 6) {
			i := g.r.IntN(2)
			s := sentRecord{Key: []byte{byte('0' + i)}, Value: fill(g.r, between(g.r, 10, 120))}
			rc, err := txs[i].ProduceSync(ctx, s.record(ledgerTP, stream.AcksWritten))
			if err != nil || rc.Offset != int64(len(p.Sent)) {
				return fmt.Errorf("A5: the record at %d got %+v, error %v", len(p.Sent), rc, err)
			}
			p.Sent = append(p.Sent, s)
			g.want.ack(ledgerTP, rc)
		}
		for i, tx := range txs {
			before, err := e.eng.Admin().EndOffsets(ctx, ledgerTP)
			if err != nil {
				return err
			}
			end := tx.Abort
			if chance(g.r, 0.5) {
				end = tx.Commit
			}
			if err := end(ctx); err != nil {
				return fmt.Errorf("D1: end of transaction %d: %w", i, err)
			}
			after, err := e.eng.Admin().EndOffsets(ctx, ledgerTP)
			if err != nil {
				return err
			}
			for range after[ledgerTP].Offset - before[ledgerTP].Offset { // an empty transaction has no marker
				p.Sent = append(p.Sent, sentRecord{})
			}
		}
	}
	for _, p := range producers {
		if err := p.Close(ctx); err != nil {
			return err
		}
	}
	return e.send(ctx, ledgerTP, sentRecord{Key: []byte("2"), Value: []byte("outside of transactions")}, stream.AcksSynced)
}

// readLedger reads a partition with read-committed isolation and skips all reported damage.
func (v *partView) readLedger(ctx context.Context, eng *stream.Engine, end int64) (offsets []int64, err error) {
	c, err := eng.NewConsumer(ctx, stream.ConsumerConfig{
		Reset: stream.ResetNone, Isolation: stream.ReadCommitted, MaxWait: -1,
	})
	if err != nil {
		return nil, fmt.Errorf("B2: consumer: %w", err)
	}
	defer func() { err = errors.Join(err, c.Close(ctx)) }()
	if err := errors.Join(c.Assign(v.tp), c.SeekToStart()); err != nil {
		return nil, fmt.Errorf("B2: assign: %w", err)
	}
	for range 1000 {
		rs, err := c.Poll(ctx, 0)
		var where *stream.CorruptError
		switch {
		case err == nil && len(rs) == 0:
			return offsets, nil
		case errors.As(err, &where) && where.To > where.From && where.To <= end:
			if err := errors.Join(v.damaged("read committed", err), c.Seek(v.tp, where.To)); err != nil {
				return nil, err
			}
		case err != nil:
			return offsets, v.damaged("read committed", err)
		}
		for i := range rs {
			if o := rs[i].Offset; o >= v.end() || v.want.Sent[o].matches(&rs[i]) != nil {
				return nil, fmt.Errorf("B2: offset %d, committed, is not what was sent", o)
			}
			offsets = append(offsets, rs[i].Offset)
		}
	}
	return nil, errors.New("F7: a thousand polls did not come to the end")
}

// askLedger checks the ledger with read-committed isolation. Records may be missing only if its logs are damaged, and
// no other record may appear. (B2)
func (v *partView) askLedger(ctx context.Context, eng *stream.Engine, end int64) error {
	is, err := v.readLedger(ctx, eng, end)
	if err != nil {
		return err
	}
	if !v.hit && !slices.Equal(is, v.part.Committed) {
		return fmt.Errorf("B2: a reader of committed records is shown %v, it was %v", is, v.part.Committed)
	}
	for _, o := range is {
		if _, ok := slices.BinarySearch(v.part.Committed, o); !ok {
			return fmt.Errorf("B2: a reader of committed records is shown offset %d, which is not committed: %v of %v",
				o, is, v.part.Committed)
		}
	}
	return nil
}

// askDamagedLedger is ask for a ledger with damaged logs, where new markers may follow the surviving records.
func (v *partView) askDamagedLedger(ctx context.Context, eng *stream.Engine, a *partAnswer) error {
	a.Foreign = true // skip the other checks
	ends, err := eng.Admin().EndOffsets(ctx, v.tp)
	if err != nil {
		a.Failed = errorKind(err)
		return v.damaged("end offset", err)
	}
	a.End = ends[v.tp].Offset
	if a.End != v.end() {
		v.t.raiseOutcome(outPrefix)
	}
	if v.loose {
		return nil // it is unknown which partition the records came from
	}
	return v.askLedger(ctx, eng, a.End)
}
