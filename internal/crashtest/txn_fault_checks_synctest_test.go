package crashtest

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/stream"
)

// use has every id commit once more, as a new producer: nothing of it may fail, but that what its last one has left is
// still being ended.
func (x *txnFaultPlay) use(ctx context.Context) error {
	for _, id := range txnNames {
		err := x.settled(func() (err error) {
			x.ids[id], err = x.eng.NewProducer(ctx, stream.ProducerConfig{
				TransactionalID: id, Partitioner: stream.ManualPartitioner(),
			})
			return err
		})
		if err != nil {
			return fmt.Errorf("D4: producer of %s: %w", id, err)
		}
		tx, err := x.ids[id].Begin(ctx)
		if err != nil {
			return fmt.Errorf("D4: begin: %w", err)
		}
		t := &faultTxn{sent: map[string]stream.TopicPartition{}}
		x.txns = append(x.txns, t)
		err = x.send(ctx, tx, t)
		if err == nil {
			err = x.settled(func() error { return tx.Commit(ctx) })
		}
		if err != nil || t.broken {
			return fmt.Errorf("D1: the disk works again, broken %t: %w", t.broken, err)
		}
		t.state = txnCommitted
	}
	return nil
}

// settled calls until the transaction before has been ended.
func (x *txnFaultPlay) settled(call func() error) (err error) {
	for range faultTries {
		if err = call(); !errors.Is(err, stream.ErrConcurrentTransactions) {
			return err
		}
		time.Sleep(time.Second)
	}
	return err
}

// check compares what readers see with what was answered.
func (x *txnFaultPlay) check(ctx context.Context) error {
	var got map[stream.TopicPartition][]stream.Record
	for range faultPatience / time.Second {
		ends, err := x.eng.Admin().EndOffsets(ctx, faultParts...)
		if err != nil {
			return fmt.Errorf("F4: end offsets: %w", err)
		}
		if got, err = readAs(ctx, x.eng, faultParts, ends, stream.ReadCommitted); err == nil {
			break
		}
		got = nil
		time.Sleep(time.Second) // a marker that could not be written is tried again
	}
	if got == nil {
		return errors.New("D3: readers of committed records do not come to the end")
	}
	seen := make([]int, len(x.txns))
	for _, tp := range faultParts {
		last := ""
		for i := range got[tp] {
			value := string(got[tp][i].Value)
			var number, n int
			if _, err := fmt.Sscanf(value, "%d/%d", &number, &n); err != nil || n >= len(x.txns) || value <= last {
				return fmt.Errorf("A4/B2: %q follows %q in %v, error %v", value, last, tp, err)
			}
			last = value
			if at, ok := x.txns[n].sent[value]; !ok || at != tp {
				return fmt.Errorf("D1: record %q of %v is seen, which was refused", value, tp)
			}
			seen[n]++
		}
	}
	moved := -1
	for n, t := range x.txns {
		switch is := seen[n]; {
		case is != 0 && is != len(t.sent):
			return fmt.Errorf("D1: %d of %d records of transaction %d are seen, which was %v", is, len(t.sent), n, t.state)
		case is == 0 && t.state == txnCommitted:
			return fmt.Errorf("D1: nothing of transaction %d is seen, whose commit was acknowledged", n)
		case is > 0 && t.state != txnCommitted && t.state != txnCommitting:
			return fmt.Errorf("D1: transaction %d is seen, which was %v", n, t.state)
		case is > 0 && t.moved:
			moved = n
		}
	}
	return x.checkMoved(ctx, moved)
}

// checkMoved checks that the group stands where transaction n, the last one that is seen and has offsets, has brought
// it.
func (x *txnFaultPlay) checkMoved(ctx context.Context, n int) (err error) {
	c, err := x.eng.NewConsumer(ctx, stream.ConsumerConfig{Group: faultGroup, ManualCommit: true, MaxWait: -1})
	if err != nil {
		return fmt.Errorf("D5: consumer: %w", err)
	}
	defer func() { err = errors.Join(err, c.Close(ctx)) }()
	got, err := c.Committed(ctx, faultParts[0])
	if err != nil {
		return fmt.Errorf("D5: committed: %w", err)
	}
	is, ok := got[faultParts[0]]
	if ok != (n >= 0) || ok && (is.Metadata != fmt.Sprint(n) || is.Offset != x.txns[n].at) {
		return fmt.Errorf("D5: the group stands at %+v (%t), the last transaction with offsets that is seen is %d, of %d",
			is, ok, n, len(x.txns))
	}
	return nil
}
