package broker

import (
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/txn"
)

// Txn describes one transactional id, or returns kafka.ErrUnknownTxnID. See also Txns.
func (b *Broker) Txn(id string) (txn.Description, error) {
	if err := b.beginCall(); err != nil {
		return txn.Description{}, err
	}
	defer b.endCall()
	if !b.o.ReadOnly {
		return b.txns.Describe(id)
	}
	all, err := b.txnsOnDisk()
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
