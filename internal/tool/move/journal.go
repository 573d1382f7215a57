package move

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sort"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/owntopic"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/stream"
)

// JournalTopic is the topic on the target that holds the state of all moves, as one JSON entry in each record.
const JournalTopic = "_runnel_move"

var journalPartition = stream.TopicPartition{Topic: JournalTopic}

// The kinds of entry. An unknown kind is an error, so a later version can lock this version out by writing a new kind.
const (
	opDedicate      = "claim"    // the topic was empty, and now belongs to the source topic
	opSettings      = "settings" // the topic has got the source's settings with these Names
	opChunk         = "chunk"    // Span is about to be written at Offset, with Stamp; see placedSpan for Origins
	opVerified      = "verified" // Chunks were read back, up to Offset; with Dropped, the last has not arrived
	opAdopt         = "adopt"    // the partition was read back up to Offset, and Rival has arrived
	opBaseline      = "baseline" // see shipment.baseline
	opRestart       = "restart"  // the partition is copied again; the switch deletes the first copy
	opImport        = "import"   // Queue, whose topics have these Names, is about to be imported
	opFinalSettings = "release"  // the topic is about to get its retention and compaction
	opSwitched      = "switched" // the topic now belongs to the program; if it is shared, only these Names in it do
)

// entry is one record of the journal. Op says which of the other fields count.
type entry struct {
	// At is the offset at which the entry's run expected to store it. An entry at any other offset is void, because its run had not
	// seen all earlier entries. This stops a run that the cluster no longer fences, after the transactional id has expired.
	At        int64    `json:"at"`
	Op        string   `json:"op"`
	Topic     string   `json:"topic"`
	Partition int32    `json:"partition,omitzero"`
	SourceID  [16]byte `json:"source_id,omitzero"`
	TargetID  [16]byte `json:"target_id,omitzero"`
	Span      Span     `json:"span,omitzero"`
	Offset    int64    `json:"offset,omitzero"`
	Names     []string `json:"names,omitzero"`
	Queue     []byte   `json:"queue,omitzero"`
	Stamp     Stamp    `json:"stamp,omitzero"`
	Chunks    int      `json:"chunks,omitzero"`
	Rival     int      `json:"rival,omitzero"`
	Dropped   bool     `json:"dropped,omitzero"`
	Cleaner   Cleaner  `json:"cleaner,omitzero"`
	Origins   bool     `json:"origins,omitzero"`
}

// topicState is what the journal says of a topic.
type topicState struct {
	sourceID, targetID         [16]byte
	hasFinalSettings, switched bool
	settings                   []string // the names of those that came from the source
	ownNames                   []string // in a shared topic
	partitions                 map[int32]*partitionState
}

// partition returns the state of partition n, and creates it on first use.
func (t *topicState) partition(n int32) *partitionState {
	if t.partitions[n] == nil {
		t.partitions[n] = &partitionState{}
	}
	return t.partitions[n]
}

// partitionState is what the journal says of a partition. One goroutine at a time works on it.
type partitionState struct {
	shipment
	verifiedChunks int   // chunks that have been read back
	checkedOffset  int64 // the target offset that reading back has reached
	// rivals are earlier shipments whose last chunk may still arrive at checkedOffset. These chunks share a stamp, so at most one arrives.
	rivals    []shipment
	contested bool // it has had rivals, so a suspended run may hold a batch for it
}

// shipment is what has been sent to a partition.
type shipment struct {
	chunks     []placedSpan
	restarted  bool  // an abandoned copy precedes the chunks
	stamp      Stamp // of the last batch
	stampCount int64 // its records
	// baseline is a state of the source's cleaner from before compaction could have seen any uncopied tombstone of a copied record;
	// see mayLackTombstone.
	baseline Cleaner
}

func (h *shipment) last() *placedSpan { return &h.chunks[len(h.chunks)-1] }

// placedSpan is a span whose records have consecutive target offsets from base.
type placedSpan struct {
	Span
	base       int64
	hasOrigins bool // each record that gets another offset names its first; see origin.go
}

// matches reports whether a batch on the target is this chunk: at its offset, with its records and their timestamps.
func (c *placedSpan) matches(b batch.Batch) bool {
	return b.BaseOffset() == c.base && int64(b.Count()) == c.Count && !b.LogAppendTime() && checksum(b) == c.Sum
}

// nextStamp returns the stamp for the partition's next batch. first is the stamp with which this run's Target begins.
func (p *partitionState) nextStamp(first Stamp) Stamp {
	switch {
	case len(p.rivals) > 0:
		return p.rivals[0].stamp
	case p.stamp.ID == first.ID && p.stamp.Epoch == first.Epoch:
		return p.stamp.After(p.stampCount)
	}
	return first
}

// markVerified applies the result of reading back.
func (p *partitionState) markVerified(chunks int, offset int64) {
	p.verifiedChunks = chunks
	p.checkedOffset = offset
	p.rivals = slices.DeleteFunc(p.rivals, func(h shipment) bool { return h.last().base < offset })
}

// nextOffset returns the source offset at which copying continues.
func (p *partitionState) nextOffset() int64 {
	if len(p.chunks) == 0 {
		return 0
	}
	return p.last().Next
}

// translate returns the target offset of the first copied record at or after a source offset, or else p.checkedOffset.
func (p *partitionState) translate(offset int64) int64 {
	first := sort.Search(len(p.chunks), func(i int) bool { return p.chunks[i].Next > offset })
	for _, c := range p.chunks[first:] {
		if n := c.countBefore(offset); n < c.Count {
			return c.base + n
		}
	}
	return p.checkedOffset
}

// countFrom returns the number of copied records at or after a source offset.
func (p *partitionState) countFrom(offset int64) (n int64) {
	for _, c := range p.chunks {
		if c.From >= offset {
			n += c.Count
		} else if c.Next > offset {
			n += c.Count - c.countBefore(offset)
		}
	}
	return n
}

// journal is the state of all topics.
type journal struct {
	target Target

	mu      sync.Mutex
	topics  map[string]*topicState
	imports map[string][]string // the topics of each queue, at its last opImport
	queue   []entry             // applied, but not yet sent

	sending chan struct{} // a lock for the rest, at which a synctest bubble counts as blocked
	failed  error         // of the first write that has failed; all later ones return it
	end     int64         // the offset of the next entry
	stamp   Stamp         // of the next batch
}

// openJournal fences earlier runs and reads what they wrote.
func openJournal(ctx context.Context, c stream.Client, target Target) (*journal, error) {
	if err := ensureJournal(ctx, c, target.Limits()); err != nil {
		return nil, err
	}
	if err := target.Fence(ctx, []stream.TopicPartition{journalPartition}); err != nil {
		return nil, err
	}
	ends, err := c.Admin().EndOffsets(ctx, journalPartition)
	if err != nil {
		return nil, err
	}

	j := &journal{
		target: target, stamp: target.Stamp(), end: ends[journalPartition].Offset, topics: map[string]*topicState{},
		imports: map[string][]string{}, sending: make(chan struct{}, 1),
	}
	return j, target.Scan(ctx, journalPartition, 0, j.end, func(b batch.Batch) error {
		var r batch.Record
		it := b.Iter()
		for it.Next(&r) {
			if err := j.replay(r.Offset, r.Value); err != nil {
				return fmt.Errorf("%w: the entry at offset %d is foreign, or from a newer Runnel: %w",
					ErrConflict, r.Offset, err)
			}
		}
		return it.Err()
	})
}

// ensureJournal creates the journal's topic with the right settings. Once a move has written to the topic, it leaves the settings
// alone, since all services share the topic.
func ensureJournal(ctx context.Context, c stream.Client, limits Limits) error {
	ends, err := c.Admin().EndOffsets(ctx, journalPartition)
	if (err != nil && !errors.Is(err, stream.ErrUnknownTopic)) || ends[journalPartition].Offset > 0 {
		return err
	}
	topic := owntopic.Topic{Name: JournalTopic, Needs: stream.TopicConfig{Config: limits.stagedSettings(nil, 0)}}
	return topic.Impose(ctx, c)
}

// replay applies a stored entry, unless it is void; see entry.At.
func (j *journal) replay(offset int64, value []byte) error {
	var e entry
	if err := json.Unmarshal(value, &e); err != nil || e.At != offset {
		return err
	}
	return j.apply(e)
}

// apply changes the state as an entry says. It refuses an entry that does not fit the state.
func (j *journal) apply(e entry) error {
	if e.Op == opDedicate {
		j.topics[e.Topic] = &topicState{sourceID: e.SourceID, targetID: e.TargetID, partitions: map[int32]*partitionState{}}
		return nil
	}
	t := j.topics[e.Topic]
	if t == nil {
		return errors.New("its topic is not claimed")
	}

	p := t.partition(e.Partition)
	switch {
	case e.Op == opChunk && e.Span.valid() && e.Span.From >= p.nextOffset():
		if len(p.chunks) == 0 {
			p.baseline = e.Cleaner
		}
		p.chunks = append(p.chunks, placedSpan{e.Span, e.Offset, e.Origins})
		if e.Span.Count > 0 {
			p.stamp = e.Stamp
			p.stampCount = e.Span.Count
		}
	case e.Op == opVerified && e.Dropped && p.verifiedChunks < len(p.chunks):
		p.rivals = append(p.rivals, p.shipment)
		p.contested = true
		p.chunks = slices.Clip(p.chunks[:len(p.chunks)-1])
		p.markVerified(len(p.chunks), e.Offset)
	case e.Op == opVerified && p.verifiedChunks <= e.Chunks && e.Chunks <= len(p.chunks):
		p.markVerified(e.Chunks, e.Offset)
	case e.Op == opAdopt && 0 <= e.Rival && e.Rival < len(p.rivals):
		p.shipment = p.rivals[e.Rival]
		p.markVerified(len(p.chunks), e.Offset)
	case e.Op == opSettings:
		t.settings = e.Names
	case e.Op == opBaseline:
		p.baseline = e.Cleaner
	case e.Op == opRestart:
		p.chunks = nil
		p.verifiedChunks = 0
		p.restarted = true
	case e.Op == opImport:
		j.imports[string(e.Queue)] = e.Names
	case e.Op == opFinalSettings:
		t.hasFinalSettings = true
	case e.Op == opSwitched:
		t.switched = true
		t.ownNames = append(t.ownNames, e.Names...)
	default:
		return fmt.Errorf("%.20q is unknown or out of place", e.Op)
	}
	return nil
}

// write applies and stores entries. Concurrent calls share a request. After an error the state is undefined.
func (j *journal) write(ctx context.Context, entries ...entry) error {
	if err := j.enqueue(entries...); err != nil {
		return err
	}

	j.sending <- struct{}{}
	defer func() { <-j.sending }()
	j.mu.Lock()
	entries = j.queue // with those of other calls, or without ours if another call has sent them
	j.queue = nil
	j.mu.Unlock()

	for j.failed == nil && len(entries) > 0 {
		var b batch.Builder
		for b.Reset(nil); len(entries) > 0 && b.Len() < j.target.Limits().chunkBytes()/2; entries = entries[1:] {
			entries[0].At = j.end + int64(b.Count())
			value, _ := json.Marshal(entries[0]) // no field can fail
			b.Append(time.Now().UnixMilli(), nil, value, nil)
		}
		j.failed = j.append(ctx, &b)
	}
	return j.failed
}

// enqueue applies entries to the state, and queues them for the next write. An entry that cannot be applied is never stored.
func (j *journal) enqueue(entries ...entry) error {
	j.mu.Lock()
	defer j.mu.Unlock()
	for _, e := range entries {
		if err := j.apply(e); err != nil {
			return err
		}
		j.queue = append(j.queue, e)
	}
	return nil
}

var errOtherWriter = fmt.Errorf("%w: %s has another writer", stream.ErrFenced, JournalTopic)

// checkSoleWriter returns an error if another run has written to the journal since this one read it.
func (j *journal) checkSoleWriter(ctx context.Context, admin stream.Admin) error {
	ends, err := admin.EndOffsets(ctx, journalPartition)
	if errors.Is(j.failed, stream.ErrFenced) || ends[journalPartition].Offset > j.end {
		return errOtherWriter
	}
	return err
}

// append sends one batch of entries. j.sending is held.
func (j *journal) append(ctx context.Context, b *batch.Builder) error {
	w := Write{To: journalPartition, Stamp: j.stamp, Batch: b.Seal(batch.NoProducer())}
	j.target.Append(ctx, &w)
	if w.Err == nil && w.Base != j.end {
		return errOtherWriter
	}
	j.end += int64(b.Count())
	j.stamp = j.stamp.After(int64(b.Count()))
	return w.Err
}
