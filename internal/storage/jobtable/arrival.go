package jobtable

import "cmp"

// Arrival is a mark that records how far a log reached at some moment. It gives an arrival time to the records that no earlier
// mark covers, until the queue has read them.
type Arrival struct {
	// Event numbers the marks of a queue. An id that was freed after this mark has the same or a higher Owner.Event.
	Event int64
	End   int64 // the log end offset
	// Epoch is the log's leader epoch. The mark does not cover a record of a later epoch, which reuses the offset of a lost record.
	Epoch    int32
	From, To int64     // wall clock in ms between which the records arrived
	OpenTxns []OpenTxn // their records are not covered, since they arrive with the commit
	// HeldBack is the number of offsets before End that the keeper, on Kafka, could not copy yet because a transaction was open.
	// The stored key subtracts them from End. They are not covered in stored copies that do not say which records were in a
	// transaction.
	HeldBack int64
}

// OpenTxn is a transaction that is open in a partition.
type OpenTxn struct {
	ProducerID int64
	First      int64 // offset
}

// Entry returns the mark's position in the index Arrivals.
func (a *Arrival) Entry() Entry { return Entry{a.Event, a.End - a.HeldBack} }

// AddArrival adds a mark.
func (t *Table) AddArrival(a Arrival) { t.addEntry(Arrivals, a.Entry(), a.encode()) }

// RemoveArrival removes a mark that the table has.
func (t *Table) RemoveArrival(e Entry) { t.removeEntry(Arrivals, e) }

// ArrivalFrom returns the first mark at or after a position.
func (t *Table) ArrivalFrom(from Entry) (_ Arrival, ok bool, err error) {
	entries, err := t.Entries(Arrivals, from, 1)
	if len(entries) == 0 {
		return Arrival{}, false, err
	}
	value, found, err := t.valueOf(Arrivals, entries[0])
	if !found {
		return Arrival{}, false, cmp.Or(err, errMismatch)
	}
	a, err := decodeArrival(entries[0], value)
	return a, err == nil, err
}
