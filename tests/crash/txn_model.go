package crash

import (
	"bytes"
	"fmt"
	"maps"
	"slices"

	"github.com/runnelmq/runnel/stream"
)

// A txnState is the progress of a transaction.
type txnState uint8

const (
	txnOpen       txnState = iota
	txnCommitting          // commit requested; the outcome is unknown
	txnCommitted           // commit acknowledged
	txnAborted             // abort requested; it must not be visible
)

func (s txnState) String() string {
	return [...]string{"open", "committing", "committed", "aborted"}[s]
}

// A txnRecord is a record that was sent.
type txnRecord struct {
	Txn    int   // index in txnModel.Txns
	Offset int64 // expected offset
	Key    []byte
	Value  []byte
}

// A txnPart is what was sent to a partition.
type txnPart struct {
	Sent []txnRecord // in offset order; append-only
	End  int64       // the next offset, if all requested writes succeeded
}

// A txnPast is one transaction, or a non-transactional record or offset commit.
type txnPast struct {
	Plain   bool // non-transactional
	State   txnState
	Records int
	// Marks maps each partition that it wrote to the expected offset of its marker, or -1 if none was requested.
	Marks map[stream.TopicPartition]int64
	Group string
	Moves map[stream.TopicPartition]int64 // the group's offsets
}

// A txnID is a transactional id as it was last seen.
type txnID struct {
	Producer int64
	Epoch    int16
}

// A txnModel is what a directory must hold. The fields are exported because images are written with gob.
type txnModel struct {
	Parts map[stream.TopicPartition]txnPart
	Txns  []txnPast
	Order []int // transactions in the order of their commit requests
	IDs   map[string]txnID
}

func (w *txnModel) clone() txnModel {
	c := txnModel{
		Parts: maps.Clone(w.Parts), Txns: slices.Clone(w.Txns), Order: slices.Clone(w.Order), IDs: maps.Clone(w.IDs),
	}
	for i := range c.Txns {
		c.Txns[i].Marks, c.Txns[i].Moves = maps.Clone(c.Txns[i].Marks), maps.Clone(c.Txns[i].Moves)
	}
	return c
}

// addTxn adds a transaction.
func (w *txnModel) addTxn(t txnPast) int {
	t.Marks = map[stream.TopicPartition]int64{}
	w.Txns = append(w.Txns, t)
	return len(w.Txns) - 1
}

// sending adds a record that is about to be sent, and returns the offset that it must get.
func (w *txnModel) sending(n int, tp stream.TopicPartition, key, value []byte) int64 {
	p := w.Parts[tp]
	at := p.End
	p.Sent = append(p.Sent, txnRecord{n, at, key, value})
	p.End++
	w.Parts[tp] = p
	t := &w.Txns[n]
	t.Records++
	if _, ok := t.Marks[tp]; !ok && !t.Plain {
		t.Marks[tp] = -1
	}
	return at
}

// ending records that a transaction is about to end, and the expected offsets of its markers.
func (w *txnModel) ending(n int, s txnState) {
	t := &w.Txns[n]
	t.State = s
	for tp, at := range t.Marks {
		if at < 0 {
			p := w.Parts[tp]
			t.Marks[tp] = p.End
			p.End++
			w.Parts[tp] = p
		}
	}
	if s == txnCommitting {
		w.Order = append(w.Order, n)
	}
}

func (w *txnModel) partitions() []stream.TopicPartition {
	return slices.SortedFunc(maps.Keys(w.Parts), func(a, b stream.TopicPartition) int {
		return bytes.Compare([]byte(a.String()), []byte(b.String()))
	})
}

// checkRecords checks the results of a read-uncommitted and a read-committed reader, and returns which transactions are
// visible. (D1, B2)
func (w *txnModel) checkRecords(
	all, committed map[stream.TopicPartition][]stream.Record, ends stream.Offsets,
) (visible []bool, err error) {
	there, seen := make([]int, len(w.Txns)), make([]int, len(w.Txns))
	for tp, p := range w.Parts {
		rs := all[tp]
		if len(rs) > len(p.Sent) {
			return nil, fmt.Errorf("A3: %v has %d records, %d were sent", tp, len(rs), len(p.Sent))
		}
		for i := range rs {
			if err := p.Sent[i].matches(&rs[i]); err != nil {
				return nil, fmt.Errorf("A3/A4: record %d of %v, offset %d: %w", i, tp, rs[i].Offset, err)
			}
			there[p.Sent[i].Txn]++
		}
		if err := w.endsAt(tp, len(rs), ends[tp].Offset); err != nil {
			return nil, err
		}
		at := 0
		for i := range committed[tp] {
			r := &committed[tp][i]
			for at < len(rs) && rs[at].Offset < r.Offset {
				at++
			}
			if at == len(rs) || rs[at].Offset != r.Offset {
				return nil, fmt.Errorf("B2: a reader of committed records sees offset %d of %v twice, or a read-uncommitted "+
					"one does not see it", r.Offset, tp)
			}
			if err := p.Sent[at].matches(r); err != nil {
				return nil, fmt.Errorf("B2: offset %d of %v, committed: %w", r.Offset, tp, err)
			}
			seen[p.Sent[at].Txn]++
			at++
		}
	}
	visible = make([]bool, len(w.Txns))
	for n, t := range w.Txns {
		is := seen[n]
		visible[n] = is > 0
		switch {
		case t.Plain && is != there[n]:
			return nil, fmt.Errorf("B2: %d of %d records outside of transactions are seen as committed", is, there[n])
		case t.Plain && t.State == txnCommitted && is < t.Records:
			return nil, fmt.Errorf("A1/A2: the acknowledged record outside of transactions, number %d, is not there", n)
		case t.Plain:
		case is != 0 && is != t.Records:
			return nil, fmt.Errorf("D1: %d of %d records of transaction %d are seen, which was %v (there are %d)",
				is, t.Records, n, t.State, there[n])
		case is == 0 && t.Records > 0 && t.State == txnCommitted:
			return nil, fmt.Errorf("D1: nothing of transaction %d is seen, whose commit was acknowledged (%d of %d records are there)", n, there[n], t.Records)
		case is > 0 && (t.State == txnOpen || t.State == txnAborted):
			return nil, fmt.Errorf("D1: transaction %d is seen, which was %v", n, t.State)
		}
	}
	return visible, nil
}

// endsAt checks the end offset of a partition that holds the first n records. They are followed by the markers of their
// transactions, once each, and of others that were about to write there.
func (w *txnModel) endsAt(tp stream.TopicPartition, n int, end int64) error {
	sent := w.Parts[tp].Sent[:n]
	last, has := int64(-1), map[int]bool{}
	for _, r := range sent {
		last = r.Offset
		has[r.Txn] = true
	}
	least, most := last+1, last+1
	for i, t := range w.Txns {
		if at, ok := t.Marks[tp]; ok && (at < 0 || at > last) {
			most++
			if has[i] {
				least++
			}
		}
	}
	if end < least || end > most {
		return fmt.Errorf("D1/A5: %v ends at %d, its last record is at %d, and after that are %d to %d markers",
			tp, end, last, least-last-1, most-last-1)
	}
	return nil
}

// reduceTo reduces the model to what was found.
func (w *txnModel) reduceTo(all map[stream.TopicPartition][]stream.Record, ends stream.Offsets, visible []bool) {
	for i := range w.Txns {
		w.Txns[i].State = txnAborted
		if visible[i] {
			w.Txns[i].State = txnCommitted
		}
	}
	for tp, p := range w.Parts {
		n := len(all[tp])
		last := int64(-1)
		if n > 0 {
			last = p.Sent[n-1].Offset
		}
		p.Sent, p.End = p.Sent[:n:n], ends[tp].Offset
		w.Parts[tp] = p
		for i := range w.Txns {
			if at, ok := w.Txns[i].Marks[tp]; ok && (at < 0 || at > last) {
				w.Txns[i].Marks[tp] = p.End - 1
			}
		}
	}
	for n := range w.Txns {
		t := &w.Txns[n]
		t.Records = 0
	}
	for _, p := range w.Parts {
		for _, r := range p.Sent {
			w.Txns[r.Txn].Records++
		}
	}
}

// matches reports whether a record has the expected contents and offset.
func (s *txnRecord) matches(r *stream.Record) error {
	switch {
	case r.Offset != s.Offset:
		return fmt.Errorf("it has to be at offset %d", s.Offset)
	case !bytes.Equal(r.Key, s.Key) || !bytes.Equal(r.Value, s.Value):
		return fmt.Errorf("it has key %.20q and %d bytes of value %.20q, sent were %.20q and %d bytes %.20q",
			r.Key, len(r.Value), r.Value, s.Key, len(s.Value), s.Value)
	}
	return nil
}

// offsets returns a group's committed offsets, counting only the visible transactions.
func (w *txnModel) offsets(group string, visible []bool) map[stream.TopicPartition]int64 {
	m := map[stream.TopicPartition]int64{}
	for _, n := range w.Order {
		if t := w.Txns[n]; visible[n] && t.Group == group {
			maps.Copy(m, t.Moves)
		}
	}
	return m
}

//lint:ignore U1000 staticcheck does not see the call through the constraint driverModel
func (w *txnModel) merge(after *txnModel) txnModel {
	c := after.clone()
	c.IDs = maps.Clone(w.IDs)
	for i := range c.Txns {
		was := txnOpen
		if i < len(w.Txns) {
			was = w.Txns[i].State
		}
		if was == txnOpen && c.Txns[i].State == txnCommitted {
			was = txnCommitting
		}
		if was != txnOpen {
			c.Txns[i].State = was
		}
	}
	return c
}
