package meta

import (
	"encoding/json"
	"fmt"

	"github.com/runnelmq/runnel/internal/kafka"
)

// Txn is the stored state of a transactional id.
type Txn struct {
	State      string        `json:"state"`    // Kafka's name for the state
	ProducerID int64         `json:"producer"` // with Epoch, the current instance
	Epoch      int16         `json:"epoch"`
	Timeout    int64         `json:"timeoutMs"`
	Started    int64         `json:"started,omitempty"` // ms, of the transaction
	Updated    int64         `json:"updated"`           // ms
	Last       *TxnEnd       `json:"last,omitempty"`    // the transaction that is being ended, or was ended last
	Before     *TxnProducer  `json:"before,omitempty"`  // the producer that requested this state, and may have missed the response
	Partitions []PartitionID `json:"partitions,omitempty"`
	Offsets    []TxnOffset   `json:"offsets,omitempty"` // pending offsets of the open transaction
	// Incarnation is the engine's incarnation in which the open transaction began.
	Incarnation int32 `json:"incarnation,omitempty"`
	// Synced says that the open transaction's records are acknowledged only once they are durable.
	Synced bool `json:"synced,omitempty"`
	// Lost says that Last was aborted because it may have lost records.
	Lost bool `json:"lost,omitempty"`
	// Unfinished are transactions before Last whose markers may not all be durable.
	Unfinished []TxnUnfinished `json:"unfinished,omitempty"`
}

// TxnUnfinished is a transaction that has been decided, and the partitions whose markers may not be durable.
type TxnUnfinished struct {
	TxnEnd
	Partitions []PartitionID `json:"partitions"`
}

// TxnOffset is an offset that a transaction is about to commit.
type TxnOffset struct {
	Group     string      `json:"group"`
	Partition PartitionID `json:"partition"`
	Offset    int64       `json:"offset"`
	Epoch     int32       `json:"leaderEpoch"`
	Time      int64       `json:"time"` // ms
	Metadata  string      `json:"metadata,omitempty"`
}

// TxnEnd is a transaction and how it ends.
type TxnEnd struct {
	ProducerID  int64 `json:"producer"`
	Epoch       int16 `json:"epoch"`  // of its batches
	MarkerEpoch int16 `json:"marker"` // of its markers
	Commit      bool  `json:"commit,omitempty"`
}

// TxnProducer is a producer id and its epoch.
type TxnProducer struct {
	ProducerID int64 `json:"producer"`
	Epoch      int16 `json:"epoch"`
}

func txnKey(id string) []byte { return append([]byte{spaceTxn}, id...) }

// Txn returns the stored state of a transactional id, if any.
func (s *Store) Txn(id string) (t Txn, ok bool, err error) {
	ok, err = s.get(txnKey(id), func(v []byte) error { return decodeTxn(v, &t) })
	return t, ok, err
}

// Txns calls fn with every transactional id, in order. fn must not use the store.
func (s *Store) Txns(fn func(id string, t Txn) error) error {
	return s.scan([]byte{spaceTxn}, func(id, v []byte) error {
		var t Txn
		if err := decodeTxn(v, &t); err != nil {
			return err
		}
		return fn(string(id), t)
	})
}

func decodeTxn(v []byte, t *Txn) error {
	if err := json.Unmarshal(v, t); err != nil {
		return fmt.Errorf("%w: metadata of a transaction: %w", kafka.ErrCorrupt, err)
	}
	return nil
}

// SetTxn adds a transactional id to the batch.
func (b *Batch) SetTxn(id string, t Txn) error {
	v, err := json.Marshal(t)
	if err != nil {
		return err
	}
	b.set(txnKey(id), v)
	return nil
}

// DeleteTxn adds the removal of a transactional id to the batch.
func (b *Batch) DeleteTxn(id string) { b.delete(txnKey(id)) }
