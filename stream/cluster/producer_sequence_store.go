package cluster

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/owntopic"
	"github.com/runnelmq/runnel/stream"
)

// sequencesTopic is a compacted topic whose partition 0 holds the last sequences of all named producers. Unlike a
// group's offsets, its records do not expire.
//
//	key    topic/partition/name, as text
//	value  topic id (16 bytes), sequence (int64, big-endian); later versions may append to it
const sequencesTopic = "_runnel_sequences"

// storedSequence is the last sequence that a name has written to a partition. The topic id ties it to one incarnation
// of the topic.
type storedSequence struct {
	topicID  [16]byte
	sequence int64
}

// in returns the sequence if it belongs to topic t, or 0 if it belongs to a deleted topic of the same name.
func (s storedSequence) in(t topicMetadata) int64 {
	if s.topicID != t.id {
		return 0
	}
	return s.sequence
}

// encodeSequence returns a record of sequencesTopic. The name comes last, because only it can contain a slash.
func encodeSequence(name string, tp stream.TopicPartition, s storedSequence) (key, value []byte) {
	return fmt.Appendf(nil, "%s/%d/%s", tp.Topic, tp.Partition, name),
		binary.BigEndian.AppendUint64(s.topicID[:], uint64(s.sequence))
}

// parseSequence reads a record of sequencesTopic. It returns the name even if the rest is damaged.
func parseSequence(key, value []byte) (name string, tp stream.TopicPartition, s storedSequence, ok bool) {
	topic, rest, _ := strings.Cut(string(key), "/")
	number, name, _ := strings.Cut(rest, "/")
	n, err := strconv.ParseInt(number, 10, 32)
	if len(value) >= 24 {
		s = storedSequence{[16]byte(value), int64(binary.BigEndian.Uint64(value[16:]))}
	}
	return name, partition(topic, int32(n)), s, err == nil && (value == nil || len(value) >= 24)
}

// encode returns the batches that store next for a name.
func (s *sequences) encode(name string, next map[stream.TopicPartition]storedSequence) (batches []*producerBatch) {
	var b *producerBatch
	for tp, stored := range next {
		if b == nil || b.builder.Len() > 64<<10 {
			b = &producerBatch{partition: &s.sequences, opened: time.Now(), dropped: map[int]error{}}
			b.builder.Reset(nil)
			batches = append(batches, b)
		}
		key, value := encodeSequence(name, tp, stored)
		b.builder.Append(b.opened.UnixMilli(), key, value, nil)
		b.entries = append(b.entries, entry{})
	}
	return batches
}

// load ends the name's open transaction and reads its sequences, unless they are known; busy is held.
func (s *sequences) load(ctx context.Context) error {
	if s.last != nil {
		return nil
	}
	if t := s.failed; t != nil {
		err := t.coordinate(ctx, func(*txnSession) error { return t.abort(ctx) })
		if err != nil && !errors.Is(err, kafka.ErrInvalidTxnState) {
			return err
		}
		s.failed = nil
	}

	// Kafka grants the new epoch only when the last transaction's markers are written.
	if err := s.producer.session.renew(ctx); err != nil {
		return err
	}
	err := s.ensureTopic(ctx)
	if err == nil {
		err = s.producer.session.prepare(ctx, client.TxnPlan{Partitions: []stream.TopicPartition{s.sequences.tp}})
	}
	if err == nil {
		err = s.read(ctx)
	}
	if err != nil {
		return fmt.Errorf("cannot read the producer's sequences from topic %s: %w", sequencesTopic, err)
	}
	return nil
}

// sequencesConfig asks for small segments, so that sequencesTopic is compacted soon and a producer has little to read when it
// starts. Options.TopicDefaults and the cluster's policy override that size.
func (a admin) sequencesConfig() stream.TopicConfig {
	c := stream.TopicConfig{Cleanup: stream.CleanupCompact}
	if a.client.options.TopicDefaults["segment.bytes"] == "" {
		c.SegmentBytes = 4 << 20
	}
	return c
}

// ensureTopic creates sequencesTopic if it is missing, and refuses one whose records would expire.
func (s *sequences) ensureTopic(ctx context.Context) error {
	a := s.producer.client.admin()
	if err := a.CreateOwnTopic(ctx, sequencesTopic, a.sequencesConfig()); err != nil {
		return err
	}

	all, _, err := a.conn.settings(ctx, topicResource(sequencesTopic))
	if policy := all["cleanup.policy"]; err == nil && policy != "compact" {
		return fmt.Errorf("%w: cleanup.policy is %q, so sequences would expire", kafka.ErrInvalidConfig, policy)
	}
	// The topic has no tombstones, but the same setting limits the life of the markers by which read decides.
	if owntopic.DropsTombstonesEarly(all) && !a.client.hasUpgradedSequences.Load() {
		err = owntopic.Compacted(sequencesTopic, nil).Upgrade(ctx, a.client, a.client.options.Logger)
		a.client.hasUpgradedSequences.Store(err == nil)
	}
	return err
}

type sequenceTable = map[stream.TopicPartition]storedSequence

// sequenceRead is what sequencesTopic says about one producer, up to the offset next.
type sequenceRead struct {
	began  time.Time // by the wall clock, which keeps running while the machine sleeps
	isSlow bool
	next   int64
	last   sequenceTable
	// A transaction's records wait in open, by producer id, until its marker says whether they count.
	open map[int64]sequenceTable
}

// resumeWithin is far below the time for which compaction keeps the markers that a read has yet to see.
const resumeWithin = time.Hour

// beginRead continues the last read if that was slow, because the whole topic may then take longer than a round's DeliveryTimeout.
func (s *sequences) beginRead(start, end int64) *sequenceRead {
	read := s.slowRead
	s.slowRead = nil
	if read != nil && start <= read.next && read.next <= end && time.Since(read.began) < resumeWithin {
		return read
	}
	return &sequenceRead{began: time.Now().Round(0), next: start, last: sequenceTable{}, open: map[int64]sequenceTable{}}
}

// read loads this producer's committed sequences from sequencesTopic into s.last. It interprets the transaction markers itself,
// because ReadCommitted would stop at the open transaction of any other named producer.
func (s *sequences) read(ctx context.Context) error {
	c := s.producer.client
	tp := s.sequences.tp
	starts, ends, err := c.conn.bounds(ctx, stream.ReadUncommitted, []stream.TopicPartition{tp})
	if err != nil {
		return err
	}

	read := s.beginRead(starts[tp].Offset, ends[tp].Offset)
	last, open := read.last, read.open
	var damage error
	o := fetchOptions{markers: true, maxBytes: partitionFetchBytes}
	err = c.scan(ctx, tp, read.next, ends[tp].Offset, o, func(r *kgo.Record) bool {
		read.next = r.Offset + 1
		if r.Attrs.IsControl() {
			if len(r.Key) >= 4 && slices.Equal(r.Key[2:4], []byte{0, 1}) { // a commit
				maps.Copy(last, open[r.ProducerID])
			}
			delete(open, r.ProducerID)
			return true
		}
		switch name, tp, stored, ok := parseSequence(r.Key, r.Value); {
		case name != s.producer.config.Name:
		case !ok:
			damage = fmt.Errorf("%w: the record at offset %d is not a sequence", kafka.ErrCorrupt, r.Offset)
		case !r.Attrs.IsTransactional():
			last[tp] = stored
		case open[r.ProducerID] == nil:
			open[r.ProducerID] = sequenceTable{tp: stored}
		default:
			open[r.ProducerID][tp] = stored
		}
		return damage == nil
	})

	read.isSlow = read.isSlow || c.links.isBusy()
	if read.isSlow && damage == nil {
		s.slowRead = read
	}
	if err = errors.Join(err, damage); err == nil {
		s.last = maps.Clone(last)
	}
	return err
}

func (a admin) LastSequences(ctx context.Context) (map[backend.NamedPartition]int64, error) {
	store := partition(sequencesTopic, 0)
	starts, ends, err := a.conn.bounds(ctx, stream.ReadCommitted, []stream.TopicPartition{store})
	if err != nil {
		return nil, err
	}
	topics, err := a.conn.metadata(ctx, nil)
	if err != nil {
		return nil, err
	}
	last := map[backend.NamedPartition]int64{}
	o := fetchOptions{isCommittedOnly: true, maxBytes: partitionFetchBytes}
	err = a.client.scan(ctx, store, starts[store].Offset, ends[store].Offset, o, func(r *kgo.Record) bool {
		if name, tp, stored, ok := parseSequence(r.Key, r.Value); ok {
			last[backend.NamedPartition{Name: name, TopicPartition: tp}] = stored.in(topics[tp.Topic])
		}
		return true
	})
	return last, err
}
