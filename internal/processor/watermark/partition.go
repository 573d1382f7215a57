package watermark

// Stamp says when the end of a partition was fetched.
type Stamp struct {
	Round int64 // the records of this round of polls, and of earlier ones, were there by then
	Wall  int64
}

func older(a, b Stamp) Stamp { return Stamp{min(a.Round, b.Round), min(a.Wall, b.Wall)} }

// Record is what the merge knows of a record.
type Record struct {
	// At is the time to which it moves the clock. With form.None, as for bad input, it comes before all other records.
	At        int64
	Timestamp int64
	Round     int64 // of its poll
	// SeenAt is the wall time at which it was first known to be in its partition.
	SeenAt int64
	// IsTimeless says that At only sorts the record. It moves no clock, and makes nothing due.
	IsTimeless bool

	isHurried bool
}

// Partition is what the merge knows of a partition. After a change of Checked or IsHolding, call Merge.Recount.
type Partition struct {
	// MaxDelay is how far the partition may lag, and still hold the clock (delay.go).
	MaxDelay int64
	// Newest is the latest time of a record that was handled, or form.None. Set it before NewMerge.
	Newest int64
	// Checked is the last end up to which the partition has been read.
	Checked Stamp
	// IsHolding says that it cannot be read to its end for now. It then holds the clock, but not the records of the others.
	IsHolding bool

	index     int    // among the partitions of the Merge
	first     Record // valid while it is in the heap
	place     int    // in the heap, or -1
	tie       int64  // sorts first records of equal time, before the index does
	isStarved bool   // no record with a time waits
	// importedAt is the SeenAt of the last old record that has brought it forward.
	importedAt int64
}

// byTime is a heap of the partitions that have records, by the times of their first records.
type byTime []*Partition

func (h byTime) Len() int { return len(h) }

func (h byTime) Less(i, j int) bool {
	a, b := h[i], h[j]
	if a.first.At != b.first.At {
		return a.first.At < b.first.At
	}
	if a.tie != b.tie {
		return a.tie < b.tie
	}
	return a.index < b.index
}

func (h byTime) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].place, h[j].place = i, j
}

func (h *byTime) Push(added any) {
	p := added.(*Partition)
	p.place = len(*h)
	*h = append(*h, p)
}

func (h *byTime) Pop() any {
	last := (*h)[len(*h)-1]
	last.place = -1
	*h = (*h)[:len(*h)-1]
	return last
}
