package crash

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/runnelmq/runnel/stream"
)

// A journalCaller is one goroutine of a journalRun. Its clients end with the engine.
type journalCaller struct {
	*journalRun
	r     *rand.Rand
	group int // the group whose offsets only this caller commits

	plain, transactional stream.Producer
	queue                stream.Queue
}

// A journalAct is one step of a caller.
type journalAct func(*journalCaller, context.Context) error

// sending adds a record that is about to be sent, and returns its id. commit is its transaction, or -1.
func (c *journalCaller) sending(tp stream.TopicPartition, acks stream.Acks, commit int) (id int, _ stream.Record) {
	s := journalRecord{At: tp, Key: byte(c.r.IntN(3)), Size: c.r.IntN(300), Commit: commit, Offset: -1}
	if chance(c.r, 0.01) {
		// More than a small file of the journal holds, or more than the journal takes at all.
		s.Size = []int{9 << 10, 70 << 10}[c.r.IntN(2)]
	}
	c.update(func(w *journalModel) {
		id, s.Incarnation = len(w.Records), w.Kept
		w.Records = append(w.Records, s)
		c.stats.Records++
	})
	return id, stream.Record{Topic: tp.Topic, Partition: tp.Partition, Key: []byte{s.Key}, Value: s.value(id), Acks: acks}
}

// answered notes the result of a record.
func (c *journalCaller) answered(id int, rc stream.Receipt, err error) {
	c.update(func(w *journalModel) {
		s := &w.Records[id]
		switch {
		case err == nil && rc.Acks == stream.AcksSynced:
			s.Promise, s.Offset = promiseSynced, rc.Offset
		case err == nil:
			s.Promise, s.Offset = max(s.Promise, promiseWritten), rc.Offset
		case !errors.Is(err, stream.ErrOutcomeUnknown) && s.Commit < 0:
			s.Promise, s.Refused = promiseGone, true
		}
	})
}

// sendAll sends a record to each of tps in one call, and returns their ids and results.
func (c *journalCaller) sendAll(
	ctx context.Context, to stream.Sender, tps []stream.TopicPartition, acks stream.Acks, commit int,
) ([]int, []stream.Result, error) {
	ids, rs := make([]int, len(tps)), make([]stream.Record, len(tps))
	for i, tp := range tps {
		ids[i], rs[i] = c.sending(tp, acks, commit)
	}
	out, err := to.ProduceAll(ctx, rs, nil)
	for i, res := range out {
		c.answered(ids[i], res.Receipt, res.Err)
	}
	return ids, out, err
}

// connect creates the caller's producer if it has none.
func (c *journalCaller) connect(ctx context.Context) error {
	if c.plain != nil {
		return nil
	}
	p, err := c.eng.NewProducer(ctx, stream.ProducerConfig{Partitioner: stream.ManualPartitioner()})
	if err == nil {
		c.plain = p
	}
	return err
}

// some returns from 1 to most of tps.
func (c *journalCaller) some(tps []stream.TopicPartition, most int) []stream.TopicPartition {
	c.r.Shuffle(len(tps), func(i, j int) { tps[i], tps[j] = tps[j], tps[i] })
	return tps[:between(c.r, 1, most)]
}

func (c *journalCaller) drawAcks() stream.Acks {
	if chance(c.r, 0.2) {
		return stream.AcksWritten
	}
	return stream.AcksSynced
}

// produceOne waits for one partition. It meets the journal only through other callers.
func (c *journalCaller) produceOne(ctx context.Context) error {
	id, rec := c.sending(c.some(journalParts(), 1)[0], c.drawAcks(), -1)
	rc, err := c.plain.ProduceSync(ctx, &rec)
	c.answered(id, rc, err)
	return err
}

// produceMany waits for several partitions at once.
func (c *journalCaller) produceMany(ctx context.Context) error {
	_, _, err := c.sendAll(ctx, c.plain, c.some(journalParts(), 6), c.drawAcks(), -1)
	return err
}

// produceCleaned fills the partitions under retention and compaction.
func (c *journalCaller) produceCleaned(ctx context.Context) error {
	tps := slices.Repeat([]stream.TopicPartition{part(journalShort, 0), part(journalKeyed, 0)}, 3)
	_, _, err := c.sendAll(ctx, c.plain, tps, stream.AcksSynced, -1)
	return err
}

// prepareCommit writes a record to each partition of the caller's group, without a sync. It adds a commit of the
// offsets after them to the model, and returns its index and offsets.
func (c *journalCaller) prepareCommit(ctx context.Context, txn bool) (n int, _ stream.Offsets, _ error) {
	tps := journalInputs(c.group)
	ids, out, err := c.sendAll(ctx, c.plain, tps, stream.AcksWritten, -1)
	if err != nil {
		return 0, nil, err
	}
	commit := journalCommit{
		Group: c.group, Txn: txn, Inputs: [2]int(ids),
		Offsets: [2]int64{out[0].Receipt.Offset + 1, out[1].Receipt.Offset + 1},
	}
	c.update(func(w *journalModel) {
		n = len(w.Commits)
		w.Commits = append(w.Commits, commit)
	})
	o := stream.Offsets{}
	for i, tp := range tps {
		o[tp] = stream.OffsetMetadata{
			Offset: commit.Offsets[i], LeaderEpoch: -1, Metadata: fmt.Sprintf(journalCommitFormat, n),
		}
	}
	return n, o, nil
}

// decide runs the call that makes commit n count. After an error its outcome is unknown.
func (c *journalCaller) decide(n int, call func() error) error {
	c.update(func(w *journalModel) { w.Commits[n].State = txnCommitting })
	if err := call(); err != nil {
		return err
	}
	c.update(func(w *journalModel) {
		w.Commits[n].State = txnCommitted
		c.stats.Commits++
	})
	return nil
}

// commit commits the offsets of records that are only written.
func (c *journalCaller) commit(ctx context.Context) error {
	n, o, err := c.prepareCommit(ctx, false)
	if err != nil {
		return err
	}
	co, err := c.eng.NewConsumer(ctx, stream.ConsumerConfig{Group: journalGroup(c.group), ManualCommit: true})
	if err != nil {
		return err
	}
	defer co.Close(ctx)
	if err := co.Assign(journalInputs(c.group)...); err != nil {
		return err
	}
	return c.decide(n, func() error { return co.CommitOffsets(ctx, o) })
}

// transact runs a transaction with records and offsets. After an error the next one takes the id over.
func (c *journalCaller) transact(ctx context.Context) (err error) {
	defer func() {
		if err != nil {
			c.transactional = nil
		}
	}()
	group := journalGroup(c.group)
	if c.transactional == nil {
		if c.transactional, err = c.eng.NewProducer(ctx, txnProducer(group)); err != nil {
			return err
		}
	}
	n, o, err := c.prepareCommit(ctx, true)
	if err != nil {
		return err
	}
	tx, err := c.transactional.Begin(ctx)
	if err != nil {
		return err
	}
	c.update(func(*journalModel) { c.stats.Txns++ })
	tps := c.some(partsOf(journalMany, journalManyParts), 4)
	if _, _, err := c.sendAll(ctx, tx, tps, stream.AcksWritten, n); err != nil {
		return err
	}
	if err := tx.SendOffsets(ctx, stream.GroupMetadata{Group: group, Generation: -1}, o); err != nil {
		return err
	}
	if chance(c.r, 0.2) {
		return tx.Abort(ctx)
	}
	return c.decide(n, func() error { return tx.Commit(ctx) })
}

// work adds a job that is only written, and then accepts every job that must be open. One caller does this.
func (c *journalCaller) work(ctx context.Context) error {
	if c.queue == nil {
		q, err := c.eng.NewQueue(ctx, stream.QueueConfig{Group: queueName, Topics: []string{journalJobs}, MaxAttempts: -1})
		if err != nil {
			return err
		}
		c.queue = q
	}
	ids, _, err := c.sendAll(ctx, c.plain, partsOf(journalJobs, 1), stream.AcksWritten, -1)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	for c.hasOpenJob(ids[0]) {
		ds, err := c.queue.Receive(ctx, 1)
		if err != nil {
			return fmt.Errorf("G1: an open job is not delivered: %w", err)
		}
		if err := c.accept(ctx, ds[0]); err != nil {
			return err
		}
	}
	return nil
}

// hasOpenJob reports whether the newest job, or one that is certain to exist, has had no answer.
func (c *journalCaller) hasOpenJob(newest int) (open bool) {
	c.update(func(w *journalModel) {
		for id, s := range w.Records {
			exists := id == newest || s.Promise == promiseSynced
			open = open || s.At.Topic == journalJobs && exists && !s.Accepting
		}
	})
	return open
}

// accept checks a delivery and accepts it. The delivery shows that the record and the attempt are durable. (G2, G4, G5)
func (c *journalCaller) accept(ctx context.Context, d *stream.Delivery) (err error) {
	var id int
	c.update(func(w *journalModel) {
		if id, err = w.identify(&d.Record); err != nil {
			return
		}
		s := &w.Records[id]
		if s.Accepted || s.Promise == promiseGone || d.Attempt <= s.Attempt {
			err = fmt.Errorf("G4/G5/J1: job %d is delivered with attempt %d: %+v", id, d.Attempt, *s)
		}
		s.Promise, s.Offset = promiseSynced, d.Offset
		s.Attempt, s.Accepting = d.Attempt, true
	})
	if err != nil {
		return err
	}
	if err := c.queue.Accept(ctx, d); err != nil {
		return err
	}
	c.update(func(w *journalModel) { w.Records[id].Accepted = true })
	return nil
}

// churn writes to journalAgain, and often replaces the topic first. One caller does this.
func (c *journalCaller) churn(ctx context.Context) error {
	if c.model().Kept == 0 || chance(c.r, 0.5) {
		if err := c.replaceTopic(ctx); err != nil {
			return err
		}
	}
	// A partition that is left out stays shorter than it was in the deleted topic.
	tps := append(c.some(partsOf(journalAgain, 2), 2), c.some(journalParts(), 1)...)
	_, _, err := c.sendAll(ctx, c.plain, tps, stream.AcksSynced, -1)
	return err
}

func (c *journalCaller) replaceTopic(ctx context.Context) error {
	c.update(func(w *journalModel) { w.Kept = 0 })
	err := c.eng.Admin().DeleteTopic(ctx, journalAgain)
	if err != nil && !errors.Is(err, stream.ErrUnknownTopic) {
		return err
	}
	var next int
	c.update(func(w *journalModel) {
		if err == nil {
			w.Deleted = w.Requested
		}
		w.Requested++
		next = w.Requested
	})
	config := stream.TopicConfig{Partitions: 2, Config: map[string]string{
		"segment.bytes": fmt.Sprint(journalAgainBytes + next),
	}}
	if err := c.eng.Admin().CreateTopic(ctx, journalAgain, config); err != nil {
		return err
	}
	c.update(func(w *journalModel) { w.Kept, w.Deleted = next, next-1 })
	return nil
}
