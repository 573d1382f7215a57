package stream_test

import (
	"context"
	"errors"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/testkit"
	"github.com/runnelmq/runnel/stream"
)

// A txnMaker is a transactional id with the producers that have it, or have had it.
type txnMaker struct {
	h   *txnHistory
	id  string
	all []*txnInstance // of this life of the engine; the last one has the id
	n   int            // transactions
}

// A txnInstance is a producer.
type txnInstance struct {
	p       stream.Producer
	timeout time.Duration
	fenced  bool
	tx      stream.Txn
	st      *txnState // of tx
}

// running is the transaction that the engine has open for the id.
func (m *txnMaker) running() *txnState {
	if len(m.all) == 0 {
		return nil
	}
	if st := m.all[len(m.all)-1].st; st != nil && st.open && !st.began.IsZero() {
		return st
	}
	return nil
}

// gone takes note of the engine's end.
func (m *txnMaker) gone() {
	for _, i := range m.all {
		if i.st != nil {
			m.h.end(i.st, false)
		}
	}
	m.all = nil
}

// step does one thing with one of the id's producers.
func (m *txnMaker) step() {
	h := m.h
	if len(m.all) == 0 || h.r.IntN(25) == 0 {
		m.take()
		return
	}
	i := m.all[len(m.all)-1]
	if h.r.IntN(10) == 0 {
		i = m.all[h.r.IntN(len(m.all))]
	}
	if i.tx == nil {
		if h.r.IntN(20) == 0 {
			h.tell("%s closes", m.id)
			h.check(i.p.Close(h.t.Context()))
			for k, o := range m.all {
				if o == i {
					m.all = append(m.all[:k:k], m.all[k+1:]...)
				}
			}
			return
		}
		m.n++
		h.tell("%s begins %d (fenced %t)", m.id, m.n, i.fenced)
		i.tx = testkit.Must(i.p.Begin(h.t.Context()))(h.t)
		i.st = &txnState{
			maker: m, n: m.n, open: true, timeout: i.timeout, parts: map[stream.TopicPartition]bool{},
			offsets: map[string]map[stream.TopicPartition]int64{},
		}
		if i.fenced {
			i.st.open, i.st.fenced = false, true
		}
	}
	switch n := h.r.IntN(100); {
	case n < 55:
		h.tell("%s", i.st)
		h.produce(i.st, i.tx)
	case n < 65:
		i.sendOffsets(h)
	case n < 67:
		_, err := i.p.Begin(h.t.Context())
		wantErr(h.t, err, stream.ErrInvalidTxnState)
	case n < 69:
		h.check(i.p.Flush(h.t.Context()))
	case n < 72:
		m.operator(i)
	case n < 74 && !i.fenced:
		h.tell("%s closes", i.st)
		h.check(i.p.Close(h.t.Context()))
		h.end(i.st, false)
		m.all = m.all[:len(m.all)-1]
	case n < 88:
		i.end(h, true)
	default:
		i.end(h, false)
	}
}

// take makes a new producer, which fences those before.
func (m *txnMaker) take() {
	h := m.h
	h.tell("%s is taken over", m.id)
	timeout := time.Duration(1+h.r.IntN(20)) * time.Second
	p := testkit.Must(h.eng.NewProducer(h.t.Context(), stream.ProducerConfig{
		TransactionalID: m.id, TransactionTimeout: timeout, Partitioner: stream.ManualPartitioner(), Linger: h.linger(),
		BatchSize: []int{1, 100, 0}[h.r.IntN(3)], Compression: stream.Compression(h.r.IntN(5)),
	}))(h.t)
	for _, i := range m.all {
		i.fenced = true
		if i.st != nil {
			h.end(i.st, false)
			i.st.fenced = true
		}
	}
	m.all = append(m.all, &txnInstance{p: p, timeout: timeout})
}

// operator has the transaction aborted by somebody else, if it has a record somewhere.
func (m *txnMaker) operator(i *txnInstance) {
	h := m.h
	for _, info := range testkit.Must(h.eng.Admin().Transactions(h.t.Context()))(h.t) {
		if info.TransactionalID != m.id || i.fenced || !i.st.open {
			continue
		}
		for _, it := range i.st.items() {
			if it.offset < 0 {
				continue
			}
			h.tell("%s is aborted by the operator", i.st)
			h.check(h.eng.Admin().AbortTransaction(h.t.Context(), it.tp, info.ProducerID))
			h.end(i.st, false)
			return
		}
	}
}

func (i *txnInstance) sendOffsets(h *txnHistory) {
	g, p := []string{"g", "h"}[h.r.IntN(2)], h.anyPartition()
	o := h.r.Int64N(int64(len(h.logs[p].entries)) + 1)
	h.tell("%s sends offset %d of %s in %s", i.st, o, g, p)
	err := i.tx.SendOffsets(h.t.Context(), stream.GroupMetadata{Group: g, Generation: -1}, offsetAt(p, o))
	switch {
	case i.st.fenced:
		if !errors.Is(err, stream.ErrFenced) {
			h.fatal("of a fenced one: %v", err)
		}
		i.st.began = time.Now()
	case !i.st.open:
		if !errors.Is(err, stream.ErrTxnAborted) {
			h.fatal("of an aborted one: %v", err)
		}
	default:
		h.check(err)
		i.st.use()
		if i.st.offsets[g] == nil {
			i.st.offsets[g] = map[stream.TopicPartition]int64{}
		}
		i.st.offsets[g][p] = o
	}
}

// end commits or aborts.
func (i *txnInstance) end(h *txnHistory, commit bool) {
	st, what := i.st, i.tx.Abort
	if commit {
		what = i.tx.Commit
	}
	err := what(context.Background())
	synctest.Wait()
	h.tell("%s ends, commit %t: %v", st, commit, err)
	bad := st.failed()
	switch {
	case st.fenced && !st.began.IsZero():
		if !errors.Is(err, stream.ErrFenced) && (!commit || !errors.Is(err, stream.ErrTxnAborted)) {
			h.fatal("%s: a fenced one, commit %t: %v", st, commit, err)
		}
		return
	case commit && (bad || !st.open && !st.fenced):
		wantAbort(h.t, err)
		return
	}
	h.check(err)
	if h.r.IntN(5) == 0 {
		wantErr(h.t, what(context.Background()), stream.ErrTxnDone)
	}
	if commit && bad {
		h.fatal("%s is committed without all of its records", st)
	}
	if st.open {
		h.end(st, commit)
	}
	i.tx, i.st = nil, nil
}
