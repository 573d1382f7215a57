package move

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sort"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/batch"
	"github.com/runnelmq/runnel/stream"
)

// JournalTopic is the topic on the target that holds the state of all moves, as one JSON entry in each record.
const JournalTopic = "_runnel_move"

var journalPartition = stream.TopicPartition{Topic: JournalTopic}

// The kinds of entry. An unknown kind is an error, so a later version can lock this one out.
const (
	opClaim    = "claim"    // the topic was empty, and now belongs to the source topic
	opChunk    = "chunk"    // Span is about to be written at Offset
	opVerified = "verified" // the partition was read back up to Offset; with Dropped, its last chunk never arrived
	opBaseline = "baseline" // see partitionState.baseline
	opRestart  = "restart"  // the partition is copied again; the switch deletes the first copy
	opRelease  = "release"  // the topic is about to get its retention and compaction
	opSwitched = "switched" // the topic now belongs to the program
)

type entry struct {
	// At is the entry's own offset. At any other it is void, because its run had not seen all earlier entries. This
	// stops a run that the cluster no longer fences, after the transactional id has expired.
	At        int64    `json:"at"`
	Op        string   `json:"op"`
	Topic     string   `json:"topic"`
	Partition int32    `json:"partition,omitzero"`
	SourceID  [16]byte `json:"source_id,omitzero"`
	TargetID  [16]byte `json:"target_id,omitzero"`
	Span      Span     `json:"span,omitzero"`
	Offset    int64    `json:"offset,omitzero"`
	Dropped   bool     `json:"dropped,omitzero"`
	Cleaner   Cleaner  `json:"cleaner,omitzero"`
}

// topicState is what the journal says of a topic.
type topicState struct {
	sourceID, targetID [16]byte
	released, switched bool
	partitions         map[int32]*partitionState
}

func (t *topicState) partition(n int32) *partitionState {
	if t.partitions[n] == nil {
		t.partitions[n] = &partitionState{}
	}
	return t.partitions[n]
}

// partitionState is what the journal says of a partition. One goroutine at a time works on it.
type partitionState struct {
	chunks    []placedSpan
	verified  int   // chunks that have been read back
	checked   int64 // the target offset that reading back has reached
	restarted bool  // an abandoned copy precedes the chunks
	// baseline is from before any compaction met an uncopied tombstone of a copied record.
	baseline Cleaner
}

// placedSpan is a span whose records have consecutive target offsets from base.
type placedSpan struct {
	Span
	base int64
}

// next returns the source offset at which copying continues.
func (p *partitionState) next() int64 {
	if len(p.chunks) == 0 {
		return 0
	}
	return p.chunks[len(p.chunks)-1].Next
}

// translate returns the target offset of the first copied record at or after a source offset, or else p.checked.
func (p *partitionState) translate(offset int64) int64 {
	first := sort.Search(len(p.chunks), func(i int) bool { return p.chunks[i].Next > offset })
	for _, c := range p.chunks[first:] {
		if n := c.countBefore(offset); n < c.Count {
			return c.base + n
		}
	}
	return p.checked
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
	mu     sync.Mutex // held during a write
	failed error
	end    int64
	topics map[string]*topicState
}

// openJournal fences earlier runs and reads what they wrote.
func openJournal(ctx context.Context, admin stream.Admin, target Target) (*journal, error) {
	if _, err := admin.EnsureTopic(ctx, JournalTopic, stream.TopicConfig{Config: stagedSettings(nil, 0)}); err != nil {
		return nil, err
	}
	if err := target.Fence(ctx, []stream.TopicPartition{journalPartition}); err != nil {
		return nil, err
	}
	ends, err := admin.EndOffsets(ctx, journalPartition)
	if err != nil {
		return nil, err
	}
	j := &journal{target: target, end: ends[journalPartition].Offset, topics: map[string]*topicState{}}
	return j, target.Scan(ctx, journalPartition, 0, j.end, func(r *stream.Record) error {
		if err := j.replay(r.Offset, r.Value); err != nil {
			return fmt.Errorf("%w: the entry at offset %d is foreign, or from a newer Runnel: %w", ErrConflict, r.Offset, err)
		}
		return nil
	})
}

func (j *journal) replay(offset int64, value []byte) error {
	var e entry
	if err := json.Unmarshal(value, &e); err != nil || e.At != offset {
		return err
	}
	return j.apply(e)
}

func (j *journal) apply(e entry) error {
	if e.Op == opClaim {
		j.topics[e.Topic] = &topicState{sourceID: e.SourceID, targetID: e.TargetID, partitions: map[int32]*partitionState{}}
		return nil
	}
	t := j.topics[e.Topic]
	if t == nil {
		return errors.New("its topic is not claimed")
	}
	switch p := t.partition(e.Partition); {
	case e.Op == opChunk && e.Span.valid() && e.Span.From >= p.next():
		if len(p.chunks) == 0 {
			p.baseline = e.Cleaner
		}
		p.chunks = append(p.chunks, placedSpan{e.Span, e.Offset})
	case e.Op == opVerified && (!e.Dropped || p.verified < len(p.chunks)):
		if e.Dropped {
			p.chunks = p.chunks[:len(p.chunks)-1]
		}
		p.verified, p.checked = len(p.chunks), e.Offset
	case e.Op == opBaseline:
		p.baseline = e.Cleaner
	case e.Op == opRestart:
		*p = partitionState{checked: p.checked, restarted: true}
	case e.Op == opRelease:
		t.released = true
	case e.Op == opSwitched:
		t.switched = true
	default:
		return fmt.Errorf("%.20q is unknown or out of place", e.Op)
	}
	return nil
}

// write stores and applies entries. After an error the state is undefined, and all later writes fail.
func (j *journal) write(ctx context.Context, entries ...entry) error {
	j.mu.Lock()
	defer j.mu.Unlock()
	for j.failed == nil && len(entries) > 0 {
		var b batch.Builder
		for b.Reset(nil); j.failed == nil && len(entries) > 0 && b.Len() < chunkBytes/2; entries = entries[1:] {
			entries[0].At = j.end + int64(b.Count())
			value, err := json.Marshal(entries[0])
			j.failed = errors.Join(err, j.apply(entries[0])) // an entry that cannot be replayed is never stored
			b.Append(time.Now().UnixMilli(), nil, value, nil)
		}
		if j.failed == nil {
			j.failed = j.append(ctx, &b)
		}
	}
	return j.failed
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

func (j *journal) append(ctx context.Context, b *batch.Builder) error {
	base, err := j.target.Append(ctx, journalPartition, b.Seal(batch.NoProducer()))
	if err == nil && base != j.end {
		return errOtherWriter
	}
	j.end += int64(b.Count())
	return err
}
