package log

import (
	"math"

	"github.com/google/btree"
)

// openTxn is an open transaction.
type openTxn struct {
	first int64
	p     *producer
}

// openTxns is a set of open transactions, ordered by first offset. The zero value is empty, and has no memory.
type openTxns struct {
	tree any // hidden for the reason given at segmentList
}

func txnTreeOf(o *openTxns) *btree.BTreeG[openTxn] { return o.tree.(*btree.BTreeG[openTxn]) }

func (o *openTxns) add(first int64, p *producer) {
	if o.tree == nil {
		o.tree = btree.NewG(8, func(a, b openTxn) bool { return a.first < b.first })
	}
	txnTreeOf(o).ReplaceOrInsert(openTxn{first, p})
}

// remove removes the transaction that begins at offset first.
func (o *openTxns) remove(first int64) {
	if o.tree != nil {
		txnTreeOf(o).Delete(openTxn{first: first})
	}
}

// noneOpen is the value of firstOffset when no transaction is open.
const noneOpen = math.MaxInt64

// firstOffset returns the first offset of the oldest transaction.
func (o *openTxns) firstOffset() int64 {
	if o.tree == nil {
		return noneOpen
	}
	if t, ok := txnTreeOf(o).Min(); ok {
		return t.first
	}
	return noneOpen
}

// each calls fn with the transactions, oldest first.
func (o *openTxns) each(fn func(t openTxn)) {
	if o.tree != nil {
		txnTreeOf(o).Ascend(func(t openTxn) bool { fn(t); return true })
	}
}
