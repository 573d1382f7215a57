package crash

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"

	"github.com/runnelmq/runnel/stream"
)

// A killPartition is the model of a partition.
type killPartition struct {
	hashes    []uint64         // of every record that was seen or acknowledged so far
	acked     map[int64]uint64 // since the last check
	commit    int64            // the greatest acknowledged commit
	delivered int64            // end offset of the records that group members received
	last      map[string]recordID
}

// A killModel is the childModel of KillWorkload.
type killModel struct {
	parts [killPartitions]killPartition
	stats *LoopStats
	made  bool // a child was ready, so the topic exists
}

func newKillModel(stats *LoopStats) *killModel {
	s := &killModel{stats: stats}
	for i := range s.parts {
		s.parts[i].acked = map[int64]uint64{}
		s.parts[i].last = map[string]recordID{}
	}
	return s
}

// onPowerCut does nothing: this model allows no loss.
func (s *killModel) onPowerCut() {}

// onLine records a line of the child.
func (s *killModel) onLine(l childLine) error {
	switch l.kind {
	case "ready":
		s.made = true
	case "record":
		s.stats.Acked++
		p := &s.parts[l.partition]
		if _, twice := p.acked[l.offset]; twice {
			return fmt.Errorf("A5: offset %d of partition %d was given twice", l.offset, l.partition)
		}
		p.acked[l.offset] = l.hash
	case "read":
		s.stats.Delivered += int(l.to - l.offset)
		if err := s.parts[l.partition].checkDelivered(l.offset, l.to); err != nil {
			return fmt.Errorf("partition %d, records %d to %d: %w", l.partition, l.offset, l.to, err)
		}
	case "commit":
		s.stats.Commits++
		p := &s.parts[l.partition]
		p.commit = max(p.commit, l.offset)
	}
	return nil
}

// check compares the directory with the model. Unless full is set, it rereads already checked records only where there
// are new acknowledgements.
func (s *killModel) check(dir string, _ *rand.Rand, full bool) (err error) {
	ctx := context.Background()
	s.stats.Checks++
	eng, err := openKill(dir)
	if err != nil {
		return fmt.Errorf("A1: open: %w", err)
	}
	defer func() { err = errors.Join(err, eng.Close()) }()
	infos, err := eng.Admin().Topics(ctx)
	if err != nil {
		return fmt.Errorf("A10: topics: %w", err)
	}
	if len(infos) == 0 && !s.made {
		return nil
	}
	if len(infos) != 1 || infos[0].Name != killTopic || infos[0].Partitions != killPartitions {
		return fmt.Errorf("A10: topics are %+v", infos)
	}
	c, err := eng.NewConsumer(ctx, stream.ConsumerConfig{
		Group: killGroup, ManualCommit: true, Reset: stream.ResetNone, MaxWait: -1,
	})
	if err != nil {
		return fmt.Errorf("A1: consumer: %w", err)
	}
	defer func() { err = errors.Join(err, c.Close(ctx)) }()
	for i := range s.parts {
		if err := s.checkPartition(ctx, eng, c, int32(i), full); err != nil {
			return fmt.Errorf("partition %d: %w", i, err)
		}
	}
	return nil
}

func (s *killModel) checkPartition(ctx context.Context, eng *stream.Engine, c stream.Consumer, i int32, full bool) error {
	p := &s.parts[i]
	tp := stream.TopicPartition{Topic: killTopic, Partition: i}
	ends, err := eng.Admin().EndOffsets(ctx, tp)
	if err != nil {
		return fmt.Errorf("A1: end: %w", err)
	}
	end := ends[tp].Offset
	if end < int64(len(p.hashes)) {
		return fmt.Errorf("A1: the log ends at %d, an earlier check has seen %d records", end, len(p.hashes))
	}
	for offset := range p.acked {
		if offset >= end {
			return fmt.Errorf("A1: offset %d was acknowledged, the log ends at %d", offset, end)
		}
		if offset < int64(len(p.hashes)) {
			return fmt.Errorf("A5: offset %d was given again, an earlier check had seen it", offset)
		}
	}
	from := int64(len(p.hashes))
	if full {
		from = 0
	}
	if err := readRange(ctx, c, tp, from, end, p.checkRecord); err != nil {
		return err
	}
	s.stats.Records += int(end - from)
	clear(p.acked)
	p.commit, err = checkClients(ctx, eng, c, tp, p.commit, end, p.last)
	return err
}

// checkClients checks the group's offset in a partition, which it returns, and the sequences of the named producers.
func checkClients(
	ctx context.Context, eng *stream.Engine, c stream.Consumer, tp stream.TopicPartition, acked, end int64, last map[string]recordID,
) (committed int64, _ error) {
	got, err := c.Committed(ctx, tp)
	if err != nil {
		return 0, fmt.Errorf("E3: committed: %w", err)
	}
	committed = got[tp].Offset
	if committed < acked || committed > end {
		return 0, fmt.Errorf("E3: committed offset is %d, acknowledged was %d, the log ends at %d", committed, acked, end)
	}
	for _, name := range producerNames {
		if err := checkKillSequence(ctx, eng, name, tp, last[name].number); err != nil {
			return 0, err
		}
	}
	return committed, nil
}

// checkKillSequence checks that LastSequence matches a named producer's last record in the log. (C1)
func checkKillSequence(
	ctx context.Context, eng *stream.Engine, name string, tp stream.TopicPartition, want int64,
) (err error) {
	p, err := eng.NewProducer(ctx, stream.ProducerConfig{Name: name})
	if err != nil {
		return fmt.Errorf("C1: producer: %w", err)
	}
	defer func() { err = errors.Join(err, p.Close(ctx)) }()
	last, err := p.LastSequence(ctx, tp)
	if err != nil || last != want {
		return fmt.Errorf("C1: last sequence of %s is %d, in the log it is %d, error %v", name, last, want, err)
	}
	return nil
}

// checkRecord checks one record.
func (p *killPartition) checkRecord(r *stream.Record) error {
	at := r.Offset
	h := hashRecord(r.Key, r.Value)
	if at < int64(len(p.hashes)) {
		if p.hashes[at] != h {
			return errors.New("A1/A6: the record has changed since the last check")
		}
		return nil
	}
	id, err := parseRecordID(r.Value)
	if err != nil {
		return err
	}
	if id.worker != string(r.Key) || id.partition != r.Partition {
		return fmt.Errorf("A4: record %v has key %q in partition %d", id, r.Key, r.Partition)
	}
	if want, acked := p.acked[at]; acked && want != h {
		return fmt.Errorf("A1: record %v is not the acknowledged one", id)
	}
	seq, err := sequenceOf(r)
	if err != nil {
		return fmt.Errorf("C1: %w", err)
	}
	last, before := p.last[id.worker]
	if id.round == 0 {
		if seq != id.number || id.number != last.number+1 {
			return fmt.Errorf("C1: record %v with sequence %d follows %v", id, seq, last)
		}
	} else if before && (id.round < last.round || id.round == last.round && id.number <= last.number) {
		return fmt.Errorf("A3/C1: record %v follows %v", id, last)
	}
	p.last[id.worker] = id
	p.hashes = append(p.hashes, h)
	return nil
}

// checkDelivered checks that the group receives every record, and never again once it is known to be committed.
func (p *killPartition) checkDelivered(from, to int64) error {
	if from > p.delivered {
		return fmt.Errorf("E5: no member received the records from %d to %d", p.delivered, from)
	}
	if from < p.commit {
		return errors.New("E5: a record was given again that had been committed")
	}
	p.delivered = max(p.delivered, to)
	return nil
}
