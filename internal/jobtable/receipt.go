package jobtable

import (
	"cmp"
	"encoding/binary"
	"math"
)

// Receipt is the effect that a transaction has on a job in work. The batch that commits the transaction stores it, since
// only the queue's own commits may change the table. The commit that stores the effect deletes it.
type Receipt struct {
	Offset int64
	Serial int64 // tells apart the receipts of one job, and orders them
	Time   int64 // of the call, in ms of the wall clock

	Finishes bool   // the job is accepted; otherwise it gets a HandlerNote
	Name     string // of the note
	Value    []byte // the result, or that of the note
	// Children are those of a note. A receipt that finishes its job has the job's next rounds here, without names.
	Children []NamedChild
}

// NamedChild is a child that a transaction adds.
type NamedChild struct {
	Name  string
	Place Place
}

// Key returns the receipt's key, without the table's prefix.
func (r *Receipt) Key() string {
	return string(binary.BigEndian.AppendUint64([]byte(offsetKey(kindReceipt, r.Offset)), uint64(r.Serial)))
}

// Encode returns the value for Key.
func (r *Receipt) Encode() []byte {
	v := appendText(appendVarints(nil, oneIf(r.Finishes), r.Time), r.Name)
	v = appendText(v, string(r.Value))
	for _, c := range r.Children {
		v = appendText(c.Place.appendTo(v), c.Name)
	}
	return v
}

func decodeReceipt(key, v []byte) (receipt Receipt, err error) {
	receipt.Offset, err = decodeOffsetKey(key)
	if err != nil || len(key) != offsetKeyLength+8 {
		return Receipt{}, corrupt("receipt of a job", key)
	}
	receipt.Serial = int64(binary.BigEndian.Uint64(key[offsetKeyLength:]))

	r := reader{rest: v}
	receipt.Finishes = r.upTo(1) == 1
	receipt.Time = r.number()
	receipt.Name = r.text(math.MaxInt32)
	receipt.Value = []byte(r.text(math.MaxInt32))
	for len(r.rest) > 0 && !r.failed {
		place := r.place()
		receipt.Children = append(receipt.Children, NamedChild{r.text(math.MaxInt32), place})
	}
	if r.failed {
		return Receipt{}, corrupt("receipt of a job", v)
	}
	return receipt, nil
}

// Receipts returns all receipts, by offset and serial.
func (t *Table) Receipts() (receipts []Receipt, err error) {
	scanErr := t.scanKeys(string([]byte{kindReceipt}), string([]byte{kindReceipt + 1}), func(key, value []byte) bool {
		var receipt Receipt
		receipt, err = decodeReceipt(key, value)
		receipts = append(receipts, receipt)
		return err == nil
	})
	if err := cmp.Or(scanErr, err); err != nil {
		return nil, err
	}
	return receipts, nil
}

// RemoveReceipt removes a receipt, if the store has it.
func (t *Table) RemoveReceipt(r *Receipt) { t.deleteKey(r.Key()) }
