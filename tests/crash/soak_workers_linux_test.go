package crash

import (
	"context"
	"errors"
	"math/rand/v2"
	"regexp"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/runnelmq/runnel/stream"
)

// pause waits a moment and reports whether the producers still work.
func (s *soaker) pause(r *rand.Rand, most time.Duration, done <-chan struct{}) bool {
	t := time.NewTimer(time.Duration(1 + r.Int64N(int64(most))))
	defer t.Stop()
	select {
	case <-done:
		return false
	case <-t.C:
		return !s.t.Failed()
	}
}

// reads checks the records of a poll. next holds the expected offsets.
func (s *soaker) reads(
	ctx context.Context, rs []stream.Record, next map[stream.TopicPartition]int64, generation int64,
) bool {
	s.counts.read.Add(int64(len(rs)))
	for i := range rs {
		r := &rs[i]
		tp := part(r.Topic, r.Partition)
		if r.Topic == soakChurn {
			if id, err := parseRecordID(r.Value); err != nil || int64(id.round) < generation {
				s.t.Errorf("A10: generation %d of the topic holds %v of an earlier one, %v", generation, id, err)
			}
			continue
		}
		if due, ok := next[tp]; ok && r.Offset != due {
			if r.Offset < due {
				s.t.Errorf("A3: %v: offset %d follows %d", tp, r.Offset, due-1)
			} else if s.book.kind(tp).dense() && !s.startsAt(ctx, tp, r.Offset) {
				return false
			}
		}
		next[tp] = r.Offset + 1
		if err := s.book.checkRecord(r); err != nil {
			s.t.Error(err)
		}
	}
	return !s.t.Failed()
}

// borrows reports whether a consumer borrows records. It must not if the engine is closed concurrently, because Close
// invalidates borrowed bytes.
func (s *soaker) borrows(r *rand.Rand) bool { return chance(r, 0.3) && !s.under }

// startsAt checks that a partition's log starts at or after an offset that a reader skipped to.
func (s *soaker) startsAt(ctx context.Context, tp stream.TopicPartition, offset int64) bool {
	starts, err := s.eng.Admin().StartOffsets(ctx, tp)
	if err == nil && starts[tp].Offset < offset {
		s.t.Errorf("A5: %v: records before offset %d are missing, the log starts at %d", tp, offset, starts[tp].Offset)
	}
	return s.expected("start offset", err)
}

// follow reads everything with a group that commits. (E3)
func (s *soaker) follow(ctx context.Context, r *rand.Rand, done <-chan struct{}) {
	c, err := s.eng.NewConsumer(ctx, stream.ConsumerConfig{
		Group: "g", ManualCommit: true, Reset: stream.ResetEarliest, MaxWait: 5 * time.Millisecond, Borrow: s.borrows(r),
	})
	if err == nil {
		err = c.SubscribeRegexp(regexp.MustCompile(".*"))
	}
	if !s.expected("consumer", err) {
		return
	}
	next := map[stream.TopicPartition]int64{}
	for tp, o := range s.commits {
		if len(o.may) == 0 {
			next[tp] = o.acked
		}
	}
	for going := true; going; {
		select {
		case <-done:
			going = false
		default:
		}
		rs, err := c.Poll(ctx, between(r, 1, 1000))
		if !s.expected("poll", err, stream.ErrUnknownTopic) || !s.reads(ctx, rs, next, 0) {
			return
		}
		if chance(r, 0.2) && !s.commit(ctx, c, next) {
			return
		}
	}
	s.expected("close of a consumer", c.Close(ctx))
}

func (s *soaker) commit(ctx context.Context, c stream.Consumer, next map[stream.TopicPartition]int64) bool {
	for tp, at := range next {
		o := s.commits[tp]
		o.may = append(o.may, at)
		s.commits[tp] = o
	}
	err := c.Commit(ctx)
	if err == nil {
		s.counts.commits.Add(1)
		for tp, at := range next {
			s.commits[tp] = ledgerCommit{acked: at}
		}
	}
	return s.expected("commit", err, stream.ErrUnknownTopic)
}

// checkCommits compares what the group has committed. (E3)
func (s *soaker) checkCommits(ctx context.Context) {
	c, err := s.eng.NewConsumer(ctx, stream.ConsumerConfig{Group: "g", ManualCommit: true})
	if err != nil {
		s.t.Fatalf("E3: consumer: %v", err)
	}
	tps := s.book.partitions()
	got, err := c.Committed(ctx, tps...)
	if err != nil {
		s.t.Fatalf("E3: committed: %v", err)
	}
	starts, err := s.eng.Admin().StartOffsets(ctx, tps...)
	if err != nil {
		s.t.Fatalf("start offsets: %v", err)
	}
	for tp, want := range s.commits {
		is := got[tp].Offset
		// A consumer that was moved to the log start may have committed that.
		if is != want.acked && !slices.Contains(want.may, is) && (is < want.acked || is > starts[tp].Offset) {
			s.t.Errorf("E3: %v: committed is %d, acknowledged was %d, sent %d", tp, is, want.acked, want.may)
		}
	}
	if err := c.Close(ctx); err != nil {
		s.t.Errorf("E3: close of a consumer: %v", err)
	}
}

// reread reads partitions from the start or from a random offset.
func (s *soaker) reread(ctx context.Context, r *rand.Rand, done <-chan struct{}) {
	for s.pause(r, 2*time.Millisecond, done) {
		tp, generation := s.partition(r), s.generation.Load()
		if chance(r, 0.1) {
			tp = part(soakChurn, 0)
		}
		if !s.rereadOne(ctx, r, tp, generation, done) {
			return
		}
	}
}

func (s *soaker) rereadOne(
	ctx context.Context, r *rand.Rand, tp stream.TopicPartition, generation int64, done <-chan struct{},
) bool {
	var may []error
	if tp.Topic == soakChurn {
		may = append(may, stream.ErrUnknownTopic)
	}
	cfg := stream.ConsumerConfig{Reset: stream.ResetEarliest, MaxWait: -1, Borrow: s.borrows(r)}
	if chance(r, 0.3) {
		cfg.Visibility = stream.Durable
	}
	c, err := s.eng.NewConsumer(ctx, cfg)
	if !s.expected("consumer", err) {
		return false
	}
	defer c.Close(ctx)
	if err = c.Assign(tp); err == nil && chance(r, 0.3) {
		var ends stream.Offsets
		if ends, err = s.eng.Admin().EndOffsets(ctx, tp); err == nil {
			err = c.Seek(tp, r.Int64N(ends[tp].Offset+1))
		}
	}
	for next := map[stream.TopicPartition]int64{}; err == nil; {
		select {
		case <-done:
			return true
		default:
		}
		var rs []stream.Record
		rs, err = c.Poll(ctx, between(r, 1, 2000))
		if err == nil && !s.reads(ctx, rs, next, generation) {
			return false
		}
		if len(rs) == 0 {
			break
		}
	}
	return s.expected("read", err, may...)
}

// trim deletes records. (A11)
func (s *soaker) trim(ctx context.Context, r *rand.Rand, done <-chan struct{}) {
	for s.pause(r, 30*time.Millisecond, done) {
		tp := part(soakTopics[soakTrimmed], int32(r.IntN(2)))
		starts, err := s.eng.Admin().StartOffsets(ctx, tp)
		if !s.expected("start offset", err) {
			return
		}
		ends, err := s.eng.Admin().EndOffsets(ctx, tp)
		if !s.expected("end offset", err) {
			return
		}
		to := starts[tp].Offset + r.Int64N(ends[tp].Offset-starts[tp].Offset+1)
		s.book.trimming(tp, to)
		if err = s.eng.Admin().DeleteRecords(ctx, map[stream.TopicPartition]int64{tp: to}); err == nil {
			s.counts.trimmed.Add(1)
			s.startsAt(ctx, tp, to)
		}
		if !s.expected("delete records", err) {
			return
		}
	}
}

// observe polls the log start offsets to see changes early. (A11)
func (s *soaker) observe(ctx context.Context, r *rand.Rand, done <-chan struct{}) {
	for s.pause(r, 10*time.Millisecond, done) {
		starts, err := s.eng.Admin().StartOffsets(ctx, s.book.partitions()...)
		now := time.Now()
		if !s.expected("start offsets", err) {
			return
		}
		for tp, o := range starts {
			if err := s.book.started(tp, o.Offset, now); err != nil {
				s.t.Error(err)
			}
		}
	}
}

// alter keeps changing a policy, even during a pass.
func (s *soaker) alter(ctx context.Context, r *rand.Rand, done <-chan struct{}) {
	for s.pause(r, 100*time.Millisecond, done) {
		policy := []string{"compact", "delete", "compact,delete"}[r.IntN(3)]
		if !s.expected("alter topic", s.eng.Admin().AlterTopic(ctx, soakTopics[soakBoth],
			map[string]string{"cleanup.policy": policy})) {
			return
		}
	}
}

// churn creates, uses and deletes a topic. No data from an earlier topic of the same name may appear. (A10)
func (s *soaker) churn(ctx context.Context, r *rand.Rand, done <-chan struct{}) {
	p := s.producer(ctx, "")
	c, err := s.eng.NewConsumer(ctx, stream.ConsumerConfig{Group: "churn", ManualCommit: true, MaxWait: -1})
	if p == nil || !s.expected("consumer", err) {
		return
	}
	for s.pause(r, 20*time.Millisecond, done) {
		if !s.expected("delete topic", s.eng.Admin().DeleteTopic(ctx, soakChurn), stream.ErrUnknownTopic) ||
			!s.churnOne(ctx, r, p, c) {
			return
		}
	}
}

func (s *soaker) churnOne(ctx context.Context, r *rand.Rand, p stream.Producer, c stream.Consumer) bool {
	generation := s.generation.Add(1)
	kind, tp := soakKind(r.IntN(len(soakTopics))), part(soakChurn, 0)
	cfg := soakConfig(kind)
	cfg.Partitions = 1
	if !s.expected("create topic", s.eng.Admin().CreateTopic(ctx, soakChurn, cfg)) {
		return false
	}
	s.counts.made.Add(1)
	got, err := c.Committed(ctx, tp)
	if err != nil {
		return s.expected("committed", err)
	}
	if len(got) > 0 {
		return s.wrong("E3/A10: a new topic has committed offsets %v", got)
	}
	var kept []uint64
	for i := range r.IntN(400) {
		rec := &stream.Record{Topic: soakChurn, Key: []byte(strconv.Itoa(r.IntN(20))), Acks: stream.AcksWritten}
		rec.Value = recordID{"churn", int(generation), int64(i), 0}.value()
		rc, err := p.ProduceSync(ctx, rec)
		if !s.expected("append", err, stream.ErrDiskFull) {
			return false
		}
		if err != nil {
			continue
		}
		if rc.Offset != int64(len(kept)) {
			return s.wrong("A5/A10: record %d of a new topic is at offset %d", len(kept), rc.Offset)
		}
		kept = append(kept, hashRecord(rec.Key, rec.Value))
	}
	if kind == soakTrimmed {
		got, err := readFrom(ctx, s.eng, tp, 0)
		if err != nil {
			return s.expected("read", err)
		}
		for i := range got {
			if hashRecord(got[i].Key, got[i].Value) != kept[i] {
				return s.wrong("A1/A10: offset %d of a new topic holds another record", i)
			}
		}
		if len(got) != len(kept) {
			return s.wrong("A1/A10: a new topic has %d of %d records", len(got), len(kept))
		}
	}
	return s.expected("commit", c.CommitOffsets(ctx, stream.Offsets{tp: {Offset: int64(len(kept)), LeaderEpoch: -1}}))
}

// wrong reports a broken guarantee and returns false.
func (s *soaker) wrong(format string, args ...any) bool {
	s.t.Errorf(format, args...)
	return false
}

// A soakSender is a producer across runs of the engine. Its records are numbered from 1 in each partition.
type soakSender struct {
	role string
	last map[stream.TopicPartition]int64 // number of the last record that was stored or handed off for sending
	may  map[stream.TopicPartition]int64 // number of the last record sent
}

// record creates the record with a number.
func (x *soakSender) record(
	s *soaker, tp stream.TopicPartition, number int64, acks stream.Acks,
) (recordID, *stream.Record) {
	x.may[tp] = number
	id := recordID{x.role + ":" + tp.Topic, 1, number, tp.Partition}
	r := soakRecord(id, s.book.kind(tp))
	r.Acks = acks
	return id, r
}

// answered notes a record's result and reports whether its sender should continue.
func (s *soaker) answered(id recordID, r *stream.Record, rc stream.Receipt, err error) bool {
	s.countOps(1)
	switch {
	case err == nil:
		s.counts.sent.Add(1)
		if err := s.book.acked(r, rc); err != nil {
			s.t.Error(err)
		}
	case errors.Is(err, stream.ErrOutcomeUnknown):
		s.book.markUnknown(part(r.Topic, r.Partition), id)
	case errors.Is(err, stream.ErrDiskFull):
		s.counts.full.Add(1)
		return true
	}
	return s.expected("append", err) && !s.t.Failed()
}

// producer opens a producer. It returns nil if the engine is closing.
func (s *soaker) producer(ctx context.Context, name string) stream.Producer {
	p, err := s.eng.NewProducer(ctx, stream.ProducerConfig{Name: name, Partitioner: stream.ManualPartitioner()})
	s.expected("producer", err)
	return p
}

func (s *soaker) closeProducer(ctx context.Context, p stream.Producer) {
	s.expected("close of a producer", p.Close(ctx))
}

func (s *soaker) sendWritten(ctx context.Context, r *rand.Rand, n int) {
	s.sendSingly(ctx, r, n, s.written, stream.AcksWritten)
}

func (s *soaker) sendSynced(ctx context.Context, r *rand.Rand, n int) {
	s.sendSingly(ctx, r, n, s.synced, stream.AcksSynced)
}

// sendSingly sends one record at a time and retries refused ones.
func (s *soaker) sendSingly(ctx context.Context, r *rand.Rand, n int, x *soakSender, acks stream.Acks) {
	p := s.producer(ctx, "")
	if p == nil {
		return
	}
	for range n {
		tp := s.partition(r)
		id, rec := x.record(s, tp, x.last[tp]+1, acks)
		rc, err := p.ProduceSync(ctx, rec)
		if err == nil || errors.Is(err, stream.ErrOutcomeUnknown) {
			x.last[tp]++
		}
		if !s.answered(id, rec, rc, err) {
			return
		}
	}
	s.closeProducer(ctx, p)
}

// sendNamed is sendSingly for a named producer. Each run resumes from the last sequence in the log. (C1)
func (s *soaker) sendNamed(ctx context.Context, r *rand.Rand, n int) {
	x := s.named
	p := s.producer(ctx, "source")
	if p == nil {
		return
	}
	for _, tp := range s.book.partitions() {
		last, err := p.LastSequence(ctx, tp)
		if !s.expected("last sequence", err) {
			return
		}
		if err == nil && last != x.last[tp] && last != x.may[tp] {
			s.t.Errorf("C1: %v: the last sequence is %d, acknowledged was %d, sent %d", tp, last, x.last[tp], x.may[tp])
		}
		x.last[tp] = last
	}
	for range n {
		tp := s.partition(r)
		id, rec := x.record(s, tp, x.last[tp]+1, stream.AcksWritten)
		rec.Sequence = id.number
		rc, err := p.ProduceSync(ctx, rec)
		if err == nil {
			x.last[tp]++
		}
		if !s.answered(id, rec, rc, err) {
			return
		}
	}
	s.closeProducer(ctx, p)
}

// sendAsync sends asynchronously and sometimes waits for all results.
func (s *soaker) sendAsync(ctx context.Context, r *rand.Rand, n int) {
	p := s.producer(ctx, "")
	if p == nil {
		return
	}
	var promised sync.WaitGroup
	defer promised.Wait() // every callback runs, even when the engine is closed
	for i := range n {
		tp := s.partition(r)
		acks := stream.AcksWritten
		if chance(r, 0.05) {
			acks = stream.AcksSynced
		}
		s.async.last[tp]++
		id, rec := s.async.record(s, tp, s.async.last[tp], acks)
		promised.Add(1)
		p.Produce(ctx, rec, func(rc stream.Receipt, err error) {
			s.answered(id, rec, rc, err)
			promised.Done()
		})
		if i%50 != 49 && i != n-1 {
			continue
		}
		if !s.expected("flush", p.Flush(ctx)) || s.t.Failed() {
			return
		}
	}
	s.closeProducer(ctx, p)
}

// sendAll sends records with ProduceAll.
func (s *soaker) sendAll(ctx context.Context, r *rand.Rand, n int) {
	p := s.producer(ctx, "")
	if p == nil {
		return
	}
	var out []stream.Result
	for sent := 0; sent < n; {
		var ids []recordID
		var rs []stream.Record
		for range between(r, 1, 40) {
			tp := s.partition(r)
			s.all.last[tp]++
			id, rec := s.all.record(s, tp, s.all.last[tp], stream.AcksWritten)
			ids, rs = append(ids, id), append(rs, *rec)
		}
		sent += len(rs)
		out, _ = p.ProduceAll(ctx, rs, out) // each record has its own error
		going := true
		for i := range rs {
			going = s.answered(ids[i], &rs[i], out[i].Receipt, out[i].Err) && going
		}
		if !going {
			return
		}
	}
	s.closeProducer(ctx, p)
}
