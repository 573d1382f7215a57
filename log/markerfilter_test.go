package log

import (
	"errors"
	"maps"
	"math/rand/v2"
	"strconv"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/test/kit"
)

// markerReader follows the committed records of a log that another has open.
type markerReader struct {
	t        testing.TB
	l        *Log
	filter   MarkerFilter
	position int64
	table    map[string]string
}

func withoutCheckpoints(o *Options) {
	o.LogStart, o.RecoveryPoint = UnknownStart, 0
	o.Dirty, o.CacheIntact = true, true
	o.TxnIndexes = nil
}

func newMarkerReader(e *env, change func(*Options)) *markerReader {
	r := &markerReader{t: e.t, l: e.readOnly(change), table: map[string]string{}}
	e.t.Cleanup(r.l.Abandon)
	return r
}

// read takes up to so many batches, and returns the values of their committed records.
func (r *markerReader) read(batches int) (values []string) {
	c := r.l.NewCursor(r.position)
	defer c.Close()
	for range batches {
		b := kit.Must(c.Next(r.l.EndOffset()))(r.t)
		if b == nil {
			break
		}
		outcome := kit.Must(r.filter.Outcome(c, b))(r.t)
		if outcome == Undecided {
			break
		}
		if outcome == Committed && !b.Control() {
			for _, record := range kit.Must(committedIn(c, b, r.position, nil))(r.t) {
				if record.key != nil {
					r.table[string(record.key)] = string(record.value)
					values = append(values, string(record.value))
				}
			}
		}
		r.position = c.Offset()
	}
	return values
}

func (r *markerReader) readOn() []string {
	kit.Check(r.t, r.l.Refresh())
	return r.read(1 << 20)
}

// A reader beside a writer gets no record before its commit, and ends with the writer's table, whatever the writer does meanwhile.
func TestMarkerFilterBesideARandomWriter(t *testing.T) {
	type producer struct {
		epoch    int16
		sequence int32
		open     []string
	}
	kit.EachSeed(t, kit.Rounds(20, 2000), func(t *testing.T, random *rand.Rand) {
		m := newMarkerLog(memEnv(t))
		m.roll()
		reader := newMarkerReader(m.env, withoutCheckpoints)
		producers := make([]producer, 3)
		isCommitted := map[string]bool{}
		end := func(id int, commit bool) {
			p := &producers[id]
			marker := ending(int64(id), p.epoch, commit)
			if id == 0 { // an older Kafka client keeps its epoch
				marker.MarkerEpoch = p.epoch
			} else {
				p.epoch++
				p.sequence = 0
			}
			mustMark(t, m.l, marker)
			for _, value := range p.open {
				isCommitted[value] = commit
			}
			p.open = nil
		}
		check := func(values []string) {
			for _, value := range values {
				kit.Eq(t, "the commit of "+value, isCommitted[value], true)
			}
		}

		for step := range 300 {
			id := random.IntN(len(producers))
			switch p, n := &producers[id], random.IntN(20); {
			case n < 7:
				value := strconv.Itoa(step)
				mustAppend(t, m.l, txnBatch(int64(id), p.epoch, p.sequence, kv(strconv.Itoa(random.IntN(20)), value)))
				p.sequence++
				p.open = append(p.open, value)
			case n < 11:
				end(id, random.IntN(2) == 0)
			case n < 14:
				check(reader.read(random.IntN(8)))
			case n < 16:
				kit.Check(t, reader.l.Refresh())
			case n < 18:
				m.roll()
			case n < 19:
				m.compactAt(time.Duration(step) * 4 * time.Minute)
			default:
				m.l.Abandon()
				m.l = m.open()
			}
		}
		for id := range producers {
			end(id, true)
		}
		check(reader.readOn())

		want := map[string]string{}
		for _, record := range kit.Must(readCommitted(m.l, 0, m.l.EndOffset()))(t) {
			want[string(record.key)] = string(record.value)
		}
		maps.DeleteFunc(want, func(key, _ string) bool { return key == "" })
		kit.Eq(t, "the reader's table", reader.table, want)
	})
}

// A reader that waits for a marker continues its search where it has stopped, and forgets the searches that it has passed.
func TestMarkerFilterWaitsAndForgets(t *testing.T) {
	m := newMarkerLog(memEnv(t))
	mustAppend(t, m.l, txnBatch(0, 0, 0, kv("k", "first")))
	reader := newMarkerReader(m.env, withoutCheckpoints)
	for id := int64(1); id <= 100; id++ {
		mustAppend(t, m.l, txnBatch(id, 0, 0, kv("k", "aborted")))
		mustMark(t, m.l, ending(id, 0, false))
		kit.Eq(t, "values behind an open transaction", reader.readOn(), nil)
		kit.Eq(t, "the end of the search", reader.filter.HeldUpTo(0), m.l.EndOffset())
	}
	mustMark(t, m.l, ending(0, 0, true))
	kit.Eq(t, "values", reader.readOn(), []string{"first"})
	kit.Eq(t, "searches in memory", len(reader.filter.searches), 2)
}

// If compaction removes an aborted batch and its marker while the reader holds the batch, a later commit does not count for it.
func TestMarkerFilterDistrustsAReplacedSegment(t *testing.T) {
	m := newMarkerLog(memEnv(t))
	for sequence, value := range []string{"aborted", "committed"} {
		mustAppend(t, m.l, txnBatch(1, 0, int32(sequence), kv(value, value)))
		marker := ending(1, 0, value == "committed")
		marker.MarkerEpoch = 0
		mustMark(t, m.l, marker)
	}
	m.txn(1, "later", true)
	reader := newMarkerReader(m.env, withoutCheckpoints)
	c := reader.l.NewCursor(0)
	defer c.Close()
	b := kit.Must(c.Next(1))(t)

	m.compactAt(0, time.Hour)
	kit.Check(t, reader.l.Refresh())
	kit.Eq(t, "outcome", kit.Must(reader.filter.Outcome(c, b))(t), Undecided)
	kit.Eq(t, "values", reader.readOn(), []string{"committed", "1"})
}

// The search for a marker does not begin before a log start that lies within a batch.
func TestMarkerFilterAtTheLogStart(t *testing.T) {
	m := newMarkerLog(memEnv(t))
	mustAppend(t, m.l, txnBatch(1, 0, 0, kv("a", "deleted"), kv("b", "kept")))
	mustMark(t, m.l, ending(1, 0, true))
	wait(t, m.l)
	kit.Check(t, m.l.TrimTo(t.Context(), 1))
	reader := newMarkerReader(m.env, withoutCheckpoints)
	reader.position = reader.l.StartOffset()
	kit.Eq(t, "values", reader.readOn(), []string{"kept"})
}

// firstCommitted predicts a commit for producer 1, and an abort for the others.
type firstCommitted struct{ changed error }

func (*firstCommitted) Outcome(t OpenTxn) (Outcome, error) { return outcomeOf(t.ProducerID == 1), nil }
func (o *firstCommitted) Current() error                   { return o.changed }

// A stored commit counts without its marker. A predicted abort does not, since the transaction of a Kafka client may continue.
func TestMarkerFilterTrustsOnlyStoredCommits(t *testing.T) {
	m := newMarkerLog(memEnv(t))
	mustAppend(t, m.l, txnBatch(1, 0, 0, kv("a", "stored")))
	mustAppend(t, m.l, txnBatch(2, 0, 0, kv("b", "continued")))
	outcomes := &firstCommitted{}
	early := newMarkerReader(m.env, func(o *Options) { o.Outcomes = outcomes })
	late := newMarkerReader(m.env, func(o *Options) { o.Outcomes = outcomes })
	kit.Eq(t, "values without a writer", early.readOn(), []string{"stored"})

	outcomes.changed = kafka.ErrLocked
	mustMark(t, m.l, ending(1, 0, true))
	mustMark(t, m.l, ending(2, 0, true))
	kit.Eq(t, "further values", early.readOn(), []string{"continued"})
	kit.Eq(t, "values beside a writer", late.readOn(), []string{"stored", "continued"})
}

// With PresumesAborts, a reader passes a transaction that a crash has left open. If a writer commits it after all, the reader is told.
func TestMarkerFilterPresumesAborts(t *testing.T) {
	for _, isCommitted := range []bool{false, true} {
		m := newMarkerLog(memEnv(t))
		mustAppend(t, m.l, txnBatch(2, 0, 0, kv("b", "open")))
		mustAppend(t, m.l, txnBatch(1, 0, 0, kv("a", "stored")))
		outcomes := &firstCommitted{}
		r := newMarkerReader(m.env, func(o *Options) { o.Outcomes = outcomes })
		r.filter.PresumesAborts = true
		kit.Eq(t, "values without a writer", r.readOn(), []string{"stored"})

		outcomes.changed = kafka.ErrLocked
		mustMark(t, m.l, ending(2, 0, isCommitted))
		kit.Check(t, r.l.Refresh())
		c := r.l.NewCursor(2)
		marker := kit.Must(c.Next(3))(t)
		_, err := r.filter.Outcome(c, marker)
		kit.Eq(t, "the reader is told", errors.Is(err, kafka.ErrLocked), isCommitted)
		kit.Must(r.filter.Outcome(c, marker))(t)
		c.Close()
	}
}
