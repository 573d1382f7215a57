package crash

import (
	"context"
	"encoding/gob"
	"errors"
	"fmt"
	"os"
	"sync"
	"testing"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// An entry is a record's acknowledgement. The fields are exported because ledgers are written with gob.
type entry struct {
	Hash   uint64
	Epoch  int32
	Synced bool
}

// A book records what was sent and the results, and compares them with the log. Values derive from a recordID, so any
// reader can verify them. Safe for concurrent use.
type book struct {
	mu      sync.Mutex
	Acked   map[stream.TopicPartition]map[int64]entry
	Refused map[string]string // ids of refused records, with the reason
}

func newBook() *book {
	return &book{Acked: map[stream.TopicPartition]map[int64]entry{}, Refused: map[string]string{}}
}

// A sender sends its own records one at a time and adds them to a book.
type sender struct {
	book   *book
	p      stream.Producer
	name   string
	acks   stream.Acks
	number int64
}

func (l *book) sender(t *testing.T, eng *stream.Engine, name string, acks stream.Acks) *sender {
	t.Helper()
	p, err := eng.NewProducer(hangContext(t), stream.ProducerConfig{Partitioner: stream.ManualPartitioner()})
	if err != nil {
		t.Fatalf("producer: %v", err)
	}
	return &sender{book: l, p: p, name: name, acks: acks}
}

// send sends the next record to a partition.
func (s *sender) send(ctx context.Context, tp stream.TopicPartition) (stream.Receipt, error) {
	id, r := s.next(tp)
	rc, err := s.p.ProduceSync(ctx, r)
	return s.note(id, r, rc, err)
}

// sendToEach sends a record to each partition in one call, so that their sync is the journal's. It returns each error.
func (s *sender) sendToEach(ctx context.Context, tps []stream.TopicPartition) []error {
	ids, rs := make([]recordID, len(tps)), make([]stream.Record, len(tps))
	for i, tp := range tps {
		id, r := s.next(tp)
		ids[i], rs[i] = id, *r
	}
	out, _ := s.p.ProduceAll(ctx, rs, nil) // each result has its own error
	errs := make([]error, len(tps))
	for i := range tps {
		_, errs[i] = s.note(ids[i], &rs[i], out[i].Receipt, out[i].Err)
	}
	return errs
}

// startJournal sends to all of tps, and returns an error unless the engine in dir uses its journal afterwards.
func (s *sender) startJournal(ctx context.Context, dir string, tps []stream.TopicPartition) error {
	if err := errors.Join(s.sendToEach(ctx, tps)...); err != nil || needsJournal(dir) {
		return err
	}
	return errors.New("RUNNEL names no journal")
}

// next returns the next record for a partition.
func (s *sender) next(tp stream.TopicPartition) (recordID, *stream.Record) {
	id := recordID{s.name, 1, s.number, tp.Partition}
	s.number++
	return id, &stream.Record{Topic: tp.Topic, Partition: tp.Partition, Key: []byte(s.name), Value: id.value(), Acks: s.acks}
}

// note adds a record's result to the book.
func (s *sender) note(id recordID, r *stream.Record, rc stream.Receipt, err error) (stream.Receipt, error) {
	tp := part(r.Topic, r.Partition)
	l := s.book
	l.mu.Lock()
	defer l.mu.Unlock()
	if err != nil {
		if !errors.Is(err, stream.ErrOutcomeUnknown) {
			l.Refused[tp.Topic+" "+id.String()] = err.Error()
		}
		return rc, err
	}
	if l.Acked[tp] == nil {
		l.Acked[tp] = map[int64]entry{}
	}
	if old, twice := l.Acked[tp][rc.Offset]; twice && (old.Synced || rc.LeaderEpoch <= old.Epoch) {
		return rc, fmt.Errorf("A5: offset %d of %v was given twice: %+v, then %+v", rc.Offset, tp, old, rc)
	}
	l.Acked[tp][rc.Offset] = entry{hashRecord(r.Key, r.Value), rc.LeaderEpoch, s.acks == stream.AcksSynced}
	return rc, nil
}

// sendAll sends n records.
func (s *sender) sendAll(t *testing.T, tp stream.TopicPartition, n int) {
	t.Helper()
	ctx := hangContext(t)
	for range n {
		if _, err := s.send(ctx, tp); err != nil {
			t.Fatalf("%s to %v: %v", s.name, tp, err)
		}
	}
}

// markDurable treats the records that the engine reports as durable as acknowledged.
func (l *book) markDurable(t *testing.T, rs []stream.Record) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for i := range rs {
		r := &rs[i]
		if _, err := parseRecordID(r.Value); err != nil {
			t.Errorf("offset %d: %v", r.Offset, err)
		}
		tp := stream.TopicPartition{Topic: r.Topic, Partition: r.Partition}
		if l.Acked[tp] == nil {
			l.Acked[tp] = map[int64]entry{}
		}
		l.Acked[tp][r.Offset] = entry{hashRecord(r.Key, r.Value), r.LeaderEpoch, true}
	}
}

// verify compares a whole partition with the book. With lossy, a suffix that was not acknowledged as synced may be
// lost and its offsets reused, and a failed partition is read up to its durable end.
func (l *book) verify(t *testing.T, eng *stream.Engine, lossy bool, tps ...stream.TopicPartition) {
	t.Helper()
	for _, tp := range tps {
		got, err := readFrom(hangContext(t), eng, tp, 0)
		if err != nil && !(lossy && errors.Is(err, stream.ErrPartitionFailed)) {
			t.Errorf("A1/A2: %v, after %d records: %v", tp, len(got), err)
			continue
		}
		if err := l.compare(tp, got, lossy); err != nil {
			t.Errorf("%v: %v", tp, err)
		}
	}
}

func (l *book) compare(tp stream.TopicPartition, got []stream.Record, lossy bool) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	seen := map[recordID]int64{}
	for i := range got {
		r := &got[i]
		id, err := parseRecordID(r.Value)
		if err != nil {
			return fmt.Errorf("offset %d: %w", r.Offset, err)
		}
		if at, twice := seen[id]; twice {
			return fmt.Errorf("C1: %v is at offset %d and at %d", id, at, r.Offset)
		}
		seen[id] = r.Offset
		if why, ok := l.Refused[tp.Topic+" "+id.String()]; ok {
			return fmt.Errorf("A1: %v is at offset %d, and its error was %s", id, r.Offset, why)
		}
	}
	durable := int64(-1) // the last offset acknowledged as synced; earlier ones are durable too
	for offset, e := range l.Acked[tp] {
		if e.Synced {
			durable = max(durable, offset)
		}
	}
	for offset, e := range l.Acked[tp] {
		mayGo := lossy && offset > durable
		if offset >= int64(len(got)) {
			if !mayGo {
				return fmt.Errorf("A1/A2: offset %d (synced %t) was acknowledged, the log ends at %d", offset, e.Synced, len(got))
			}
			continue
		}
		r := &got[offset]
		if hashRecord(r.Key, r.Value) != e.Hash && !(mayGo && r.LeaderEpoch > e.Epoch) {
			return fmt.Errorf("A1/A5: offset %d (synced %t, epoch %d) holds another record, of epoch %d",
				offset, e.Synced, e.Epoch, r.LeaderEpoch)
		}
	}
	return nil
}

// readFrom looks up a partition's end and reads up to it from an offset. On error it also returns the records read so
// far.
func readFrom(
	ctx context.Context, eng *stream.Engine, tp stream.TopicPartition, from int64,
) (got []stream.Record, err error) {
	ends, err := eng.Admin().EndOffsets(ctx, tp)
	if err != nil {
		return nil, fmt.Errorf("end: %w", err)
	}
	c, err := eng.NewConsumer(ctx, stream.ConsumerConfig{Reset: stream.ResetNone, Visibility: stream.Published, MaxWait: -1})
	if err != nil {
		return nil, fmt.Errorf("consumer: %w", err)
	}
	defer func() { err = errors.Join(err, c.Close(ctx)) }()
	err = readRange(ctx, c, tp, from, ends[tp].Offset, func(r *stream.Record) error {
		got = append(got, *r)
		return nil
	})
	return got, err
}

// save writes the book for another process.
func (l *book) save(t *testing.T, name string) {
	t.Helper()
	f := kit.Must(os.Create(name))(t)
	l.mu.Lock()
	defer l.mu.Unlock()
	kit.Check(t, errors.Join(gob.NewEncoder(f).Encode(l), f.Close()))
}

func loadBook(t *testing.T, name string) *book {
	t.Helper()
	f := kit.Must(os.Open(name))(t)
	l := newBook()
	kit.Check(t, errors.Join(gob.NewDecoder(f).Decode(l), f.Close()))
	return l
}
