package stream_test

import (
	"fmt"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/stream"
)

// A txnItem is a record.
type txnItem struct {
	h       *txnHistory
	value   string
	tp      stream.TopicPartition
	tx      *txnState // nil: of a plain producer
	acks    stream.Acks
	offset  int64 // where it was found, -1: nowhere
	answers int
	rec     stream.Receipt
	err     error
}

func (it *txnItem) answer(rec stream.Receipt, err error) {
	it.h.answering.Lock()
	defer it.h.answering.Unlock()
	it.answers++
	it.rec, it.err = rec, err
	it.h.tell("\t%q is answered: offset %d, %v", it.value, rec.Offset, err)
	if err == nil && it.acks == stream.AcksSynced {
		l := it.h.logs[it.tp]
		l.durable = max(l.durable, rec.Offset+1)
	}
}

// A txnState is a transaction.
type txnState struct {
	maker   *txnMaker
	n       int
	open    bool
	commit  bool // it has been committed
	fenced  bool // another producer has the id
	broken  bool // a record is not going to be written
	began   time.Time
	timeout time.Duration
	parts   map[stream.TopicPartition]bool // that a record was meant for
	offsets map[string]map[stream.TopicPartition]int64
}

func (st *txnState) String() string {
	if st == nil {
		return "plain"
	}
	return fmt.Sprintf("%s.%d", st.maker.id, st.n)
}

func (st *txnState) use() {
	if st.began.IsZero() {
		st.began = time.Now()
	}
}

// touch takes note of a record that is about to be sent.
func (st *txnState) touch(p stream.TopicPartition) {
	if st.broken {
		return
	}
	st.use()
	if st.open {
		st.parts[p] = true
	}
}

func (st *txnState) items() (its []*txnItem) {
	for _, it := range st.maker.h.items {
		if it.tx == st {
			its = append(its, it)
		}
	}
	return its
}

// failed reports whether a record was not written.
func (st *txnState) failed() bool {
	for _, it := range st.items() {
		if it.answers > 0 && it.err != nil {
			return true
		}
	}
	return false
}

// A txnLog is what a partition holds.
type txnLog struct {
	entries []*txnItem // by offset; nil: a marker
	durable int64      // at least
	must    int        // markers that have to come
	may     int        // markers that may come
}

// end takes note of the end of a transaction that is open.
func (h *txnHistory) end(st *txnState, commit bool) {
	if !st.open {
		return
	}
	h.find() // what has come to be part of it
	st.open, st.commit = false, commit
	for p := range st.parts {
		h.logs[p].may++
	}
	written := map[stream.TopicPartition]bool{}
	for _, it := range st.items() {
		if it.offset < 0 {
			continue
		}
		written[it.tp] = true
		if l := h.logs[it.tp]; commit {
			l.durable = max(l.durable, it.offset+1)
		}
	}
	for p := range written {
		h.logs[p].must++
	}
	if commit {
		for g, o := range st.offsets {
			for p, offset := range o {
				h.offsets[g][p] = offset
			}
		}
	}
	h.find()
}

// find takes note of what is new in the logs.
func (h *txnHistory) find() {
	synctest.Wait()
	if h.eng == nil {
		return
	}
	for {
		rs, err := h.spy.Poll(h.t.Context(), 0)
		if err != nil { // the engine is closed: live looks again
			return
		}
		for _, r := range rs {
			p := tp(r.Topic, r.Partition)
			h.fillUp(p, r.Offset)
			it := h.items[string(r.Value)]
			if it == nil || it.offset >= 0 || it.tp != p {
				h.fatal("%v offset %d: %q, which is %+v", p, r.Offset, r.Value, it)
			}
			it.offset = r.Offset
			h.logs[p].entries = append(h.logs[p].entries, it)
		}
		if len(rs) == 0 {
			return
		}
	}
}

// fillUp takes what lies before an offset for markers.
func (h *txnHistory) fillUp(p stream.TopicPartition, offset int64) {
	l := h.logs[p]
	if offset < int64(len(l.entries)) {
		h.fatal("%v: offset %d after %d", p, offset, len(l.entries)-1)
	}
	for offset > int64(len(l.entries)) {
		l.entries = append(l.entries, nil)
		l.must, l.may = l.must-1, l.may-1
	}
}

// settle compares everything that can be asked for with the model.
func (h *txnHistory) settle() {
	h.t.Helper()
	h.find()
	ends := testkit.Must(h.eng.Admin().EndOffsets(h.t.Context(), h.tps...))(h.t)
	for _, p := range h.tps {
		l := h.logs[p]
		h.fillUp(p, ends[p].Offset)
		if l.must > 0 || l.may < 0 {
			h.fatal("%v: %d markers are missing, of %d more nobody knows", p, max(0, l.must), max(0, -l.may))
		}
		l.must, l.may = 0, 0
		for offset, it := range l.entries {
			if it != nil && it.tx != nil && it.tx.fenced && it.tx.open {
				h.fatal("%v offset %d is of a fenced producer", p, offset)
			}
		}
	}
	for g, c := range h.groups {
		o := testkit.Must(c.Committed(h.t.Context(), h.tps...))(h.t)
		for _, p := range h.tps {
			want, ok := h.offsets[g][p]
			if got, has := o[p]; has != ok || got.Offset != want {
				h.fatal("group %s, %v: committed %v %d, want %v %d", g, p, has, got.Offset, ok, want)
			}
		}
	}
}

// limit is where readers of committed records stop.
func (l *txnLog) limit(i stream.Isolation) int64 {
	for offset, it := range l.entries {
		if i == stream.ReadCommitted && it != nil && it.tx != nil && it.tx.open {
			return int64(offset)
		}
	}
	return int64(len(l.entries))
}

// view is what a reader at an offset has before it.
func (l *txnLog) view(i stream.Isolation, from int64) (its []*txnItem) {
	for offset := from; offset < l.limit(i); offset++ {
		if it := l.entries[offset]; it != nil && (i == stream.ReadUncommitted || it.tx == nil || it.tx.commit) {
			its = append(its, it)
		}
	}
	return its
}
