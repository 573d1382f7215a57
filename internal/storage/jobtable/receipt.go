package jobtable

import (
	"cmp"
	"encoding/binary"
	"math"
)

// Voucher records the effect that a transaction has on a job in work. Only the queue's own commits may change the table, so the
// batch that commits the transaction stores a voucher instead. The queue's commit that stores the effect deletes the voucher.
type Voucher struct {
	Offset int64
	Serial int64 // tells apart the vouchers of one job, and orders them
	Time   int64 // of the call, in ms of the wall clock

	Finishes bool   // the job is accepted; otherwise it gets a HandlerNote
	Name     string // of the note
	Value    []byte // the job's result, or the note's value
	// Children are the children that are added with the note. In a voucher that finishes its job, they are the job's next rounds,
	// and have no names.
	Children []NamedChild
}

// NamedChild is a child that a transaction adds.
type NamedChild struct {
	Name  string
	Place Place
}

// Key returns the voucher's key, without the table's prefix.
func (r *Voucher) Key() string {
	return string(binary.BigEndian.AppendUint64([]byte(offsetKey(kindVoucher, r.Offset)), uint64(r.Serial)))
}

// Encode returns the value for Key.
func (r *Voucher) Encode() []byte {
	v := appendText(appendVarints(nil, oneIf(r.Finishes), r.Time), r.Name)
	v = appendText(v, string(r.Value))
	for _, c := range r.Children {
		v = appendText(c.Place.appendTo(v), c.Name)
	}
	return v
}

func decodeVoucher(key, v []byte) (voucher Voucher, err error) {
	voucher.Offset, err = decodeOffsetKey(key)
	if err != nil || len(key) != offsetKeyLength+8 {
		return Voucher{}, corrupt("voucher of a job", key)
	}
	voucher.Serial = int64(binary.BigEndian.Uint64(key[offsetKeyLength:]))

	r := reader{rest: v}
	voucher.Finishes = r.upTo(1) == 1
	voucher.Time = r.number()
	voucher.Name = r.text(math.MaxInt32)
	voucher.Value = []byte(r.text(math.MaxInt32))
	for len(r.rest) > 0 && !r.failed {
		place := r.place()
		voucher.Children = append(voucher.Children, NamedChild{r.text(math.MaxInt32), place})
	}
	if r.failed {
		return Voucher{}, corrupt("voucher of a job", v)
	}
	return voucher, nil
}

// Vouchers returns all vouchers, by offset and serial.
func (t *Table) Vouchers() (vouchers []Voucher, err error) {
	scanErr := t.buffered.scan(string([]byte{kindVoucher}), string([]byte{kindVoucher + 1}), func(key, value []byte) bool {
		var voucher Voucher
		voucher, err = decodeVoucher(key, value)
		vouchers = append(vouchers, voucher)
		return err == nil
	})
	if err := cmp.Or(scanErr, err); err != nil {
		return nil, err
	}
	return vouchers, nil
}

// RemoveVoucher removes a voucher, if the store has it.
func (t *Table) RemoveVoucher(r *Voucher) { t.deleteKey(r.Key()) }
