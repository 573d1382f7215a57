package client

// EarlyCommitBytes returns how many finished bytes of a partition with a bound are committed without waiting for the commit interval. Room
// comes back only with a commit, so otherwise a reader that keeps up would still let the partition fill.
func EarlyCommitBytes(bound int64) int64 { return max(bound/4, 1) }

// EarlyCommit tells a consumer when it has finished EarlyCommitBytes of a partition. It takes the records that are read and not committed
// to be of one size. The zero value is ready for use.
type EarlyCommit struct {
	from, to int64 // the offsets that are read and not committed
	bytes    int64 // their size in the log
	limit    int64
	dueAt    int64 // 0: not before more is read
}

// NoteRead counts batches with the offsets [from, to), as they are stored, and also if they are aborted. bound is the topic's, or 0.
func (e *EarlyCommit) NoteRead(from, to, bytes, bound int64) {
	if bound <= 0 || to <= e.to {
		return
	}
	if e.bytes == 0 {
		e.from = from
	}
	e.to = to
	e.bytes += bytes
	e.limit = EarlyCommitBytes(bound)
	e.plan()
}

// IsDue reports whether to commit, now that the records before an offset are finished.
func (e *EarlyCommit) IsDue(finished int64) bool { return e.dueAt > 0 && finished >= e.dueAt }

// NoteCommit stops counting the records before an offset. Call it also for a commit that fails, or each record would repeat that.
func (e *EarlyCommit) NoteCommit(offset int64) {
	offset = min(offset, e.to)
	if offset > e.from {
		e.bytes = scale(e.bytes, e.to-offset, e.to-e.from)
		e.from = offset
		e.plan()
	}
}

func (e *EarlyCommit) plan() {
	e.dueAt = 0
	if e.bytes >= e.limit {
		e.dueAt = min(e.from+scale(e.to-e.from, e.limit, e.bytes)+1, e.to)
	}
}

// scale returns part/whole of n. The product could overflow an integer.
func scale(n, part, whole int64) int64 { return int64(float64(n) * float64(part) / float64(whole)) }
