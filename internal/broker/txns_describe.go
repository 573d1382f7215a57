package broker

import (
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/txn"
)

// Txn describes one transactional id, or returns kafka.ErrUnknownTxnID. See also Txns.
func (ts *Transactions) Txn(id string) (txn.Description, error) {
	if err := ts.b.beginCall(); err != nil {
		return txn.Description{}, err
	}
	defer ts.b.endCall()
	if !ts.b.o.ReadOnly {
		return ts.coordinator.Describe(id)
	}
	all, err := ts.txnsOnDisk()
	if err != nil {
		return txn.Description{}, err
	}
	for _, d := range all {
		if d.ID == id {
			return d, nil
		}
	}
	return txn.Description{}, kafka.ErrUnknownTxnID
}
