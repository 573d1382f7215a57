package jobtable

// Limits bound the memory of a Topic. They change no result.
type Limits struct {
	HeadLength int // entries of an index that are read at a time
	YoungKeys  int // the number of keys to write at which a checkpoint is due
	DeltaBytes int // the total size of the deltas at which a checkpoint is due
	CacheBytes int // of the stored jobs that have been read

	PageBytes    int // about the size of a full page
	PagedChanges int // the number of changes of an index from which a checkpoint forms new pages
}

// DefaultLimits keep the young state at about 10 MiB, and a checkpoint below about 50 ms. Smaller checkpoints would give the line of
// each key only a few jobs at a time, and so form hardly any pages.
var DefaultLimits = Limits{
	HeadLength: 128, YoungKeys: 65536, DeltaBytes: 2 << 20, CacheBytes: 4 << 20, PageBytes: 512, PagedChanges: 32,
}

// MaxDivisor is the greatest argument of Divided that is worth its checkpoints.
const MaxDivisor = 4

// Divided returns limits for a part of the memory, with checkpoints that are as much smaller.
func (l Limits) Divided(n int) Limits {
	l.YoungKeys /= n
	l.DeltaBytes /= n
	l.CacheBytes /= n
	return l
}

// Topic is the tables of one queue in one topic, and the ids of their jobs. They are stored together.
type Topic struct {
	store  Store
	prefix func(partition int32) []byte
	limits Limits
	tables []*Table // that are open
	ids    ids

	jobCache      jobCache
	withKeyQueues []*Table // those that have kept key queues at the last checkpoint

	buffered buffer // for the topic's keys other than the ids
	lists    [topicLists]list

	startsCheckedTo string // see RemoveStrayStarts

	changed           []*Table // since the last commit
	youngTables       []*Table // since the last checkpoint
	replayedWithNotes []*Table // see ReplayedWithNotes
	youngJobs         int
	youngNotes        int // the jobs that have some
	youngKeys         int // about how many a checkpoint would write, without the ids

	bufferedBytes int // in all buffers

	delta          delta // the changes since the last commit
	deltas         int64 // the number of deltas that the store may have
	deltaBytes     int
	hasOldNotes    bool // see HasOldNotes
	mustCheckpoint bool

	wantsRaisedFormat bool // see WantsRaisedFormat

	staged           []*Table // the tables in the running commit
	stagedCheckpoint bool
}

// AllPartitions is the partition number under which a topic has the keys that belong to no one table.
const AllPartitions = -1

// NewTopic opens a topic without reading it. prefix returns the key prefix of a partition, or of AllPartitions. Call Replay
// before using the topic.
func NewTopic(store Store, prefix func(partition int32) []byte, limits Limits) *Topic {
	t := &Topic{store: store, prefix: prefix, limits: limits, ids: ids{draft: draft{store: store, prefix: prefix(AllPartitions)}}}
	t.buffered = buffer{draft: &t.ids.draft, bytes: &t.bufferedBytes}
	return t
}

// Open opens the table of a partition without reading it. Until Replay has run, the table has the jobs of the last checkpoint.
// floor must be at or below all jobs. stored is the summary from the same commit as floor, or nil for an empty table.
func (t *Topic) Open(partition int32, floor int64, stored *Summary) *Table {
	table := &Table{
		topic: t, partition: partition, draft: draft{store: t.store, prefix: t.prefix(partition)},
		next: floor, floor: floor, unindexedFrom: allIndexed,
	}
	table.buffered = buffer{draft: &table.draft, bytes: &t.bufferedBytes}
	t.tables = append(t.tables, table)
	if stored == nil {
		return table
	}

	table.stored = *stored
	table.next = stored.Next
	table.sequence = stored.sequence
	table.unreadable = stored.unreadable
	table.keyQueues.onlyStored = stored.keyQueues
	table.sharedIDsUntil = stored.sharedIDsUntil
	if !stored.hasKeyIndex {
		table.unindexedFrom = 0
	}
	for _, s := range stored.indexes {
		table.indexes[s.index] = &index{entries: s.entries, followers: s.followers, unread: s.from}
	}
	for _, last := range stored.lastPages {
		*table.draft.index(last.index) = indexDraft{lastPage: last.Entry, hasPages: true}
	}
	return table
}

// OpenLost opens the table of a partition as an empty one, because a repair has found that it has lost keys. Replay still gives it
// the notes of its deltas, for ClearButNotes.
func (t *Topic) OpenLost(partition int32, floor int64) *Table {
	table := t.Open(partition, floor, nil)
	table.isLost = true
	return table
}

// headLength returns how many entries of an index are read at a time. It shrinks with many tables, to bound the memory of their heads.
func (t *Topic) headLength() int {
	const fullHeads = 32
	return max(min(t.limits.HeadLength, t.limits.HeadLength*fullHeads/len(t.tables)), 1)
}

// Touch makes the next commit include the table, even if only its Summary has changed.
func (t *Table) Touch() {
	if !t.isChanged {
		t.isChanged = true
		t.topic.changed = append(t.topic.changed, t)
	}
}

// touchYoung includes the table in the next commit and in the next checkpoint. Call it for each change that goes into the delta.
func (t *Table) touchYoung() {
	t.Touch()
	t.enlistYoung()
}

func (t *Table) enlistYoung() {
	if !t.isYoung {
		t.isYoung = true
		t.topic.youngTables = append(t.topic.youngTables, t)
	}
}

// YoungKeys returns about how many keys the next checkpoint will write. The topic's memory grows with this number.
func (t *Topic) YoungKeys() int { return t.youngKeys + len(t.ids.owners) + len(t.ids.dead) }

// IsFull reports whether the topic holds so many changes in memory that the caller should commit at once.
func (t *Topic) IsFull() bool {
	return t.needsCheckpoint() || t.bufferedBytes >= t.limits.DeltaBytes
}

// WantsRaisedFormat reports whether the topic has had to do without a page or a young note, because of the store's format. The topic does
// not raise the format itself, since that takes syncs, and its caller holds a lock.
func (t *Topic) WantsRaisedFormat() bool { return t.wantsRaisedFormat }

// askForFormat reports whether the store's format allows pages and young notes.
func (t *Topic) askForFormat() bool {
	t.wantsRaisedFormat = !t.store.HasRaisedFormat()
	return !t.wantsRaisedFormat
}

// HasOldNotes reports whether the deltas have notes that are no longer young, such as those of a finished job. Their values stay in
// the store, and get into backups, until the next checkpoint.
func (t *Topic) HasOldNotes() bool { return t.hasOldNotes }

func (t *Topic) needsCheckpoint() bool {
	return t.YoungKeys() >= t.limits.YoungKeys || t.deltaBytes+len(t.delta.bytes) >= t.limits.DeltaBytes
}

// RequestCheckpoint makes the next commit a checkpoint if there is anything to checkpoint, and reports whether there is.
func (t *Topic) RequestCheckpoint() bool {
	t.mustCheckpoint = t.mustCheckpoint || len(t.youngTables) > 0
	return t.mustCheckpoint
}

// Stage adds all changes to a batch. It returns the tables whose Summary the caller must store in the same batch. Call Saved or
// Failed before the next Stage. After an error, do not commit the batch, and call Failed.
func (t *Topic) Stage(b Batch) (_ []*Table, err error) {
	for _, table := range t.changed {
		table.sealChunk()
	}
	// Without a young job or note, a checkpoint writes little but deletions, and leaves no delta behind.
	t.stagedCheckpoint = t.mustCheckpoint || t.needsCheckpoint() || t.youngJobs+t.youngNotes == 0
	if t.stagedCheckpoint {
		err = t.stageCheckpoint(b)
	} else if len(t.delta.bytes) > 0 {
		b.Set(t.ids.draft.storedKey(deltaKey(t.deltas)), t.delta.bytes)
		t.deltas++
		t.deltaBytes += len(t.delta.bytes)
	}
	t.delta.bytes = t.delta.bytes[:0]

	t.staged = t.changed
	t.changed = nil
	for _, table := range t.staged {
		table.isChanged = false
		table.buffered.stage(b) // after the checkpoint, which may clear the table
	}
	t.buffered.stage(b)
	return t.staged, err
}

// Summary returns the summary that Open will need once the staged commit has succeeded, or nil for an empty table. The caller
// sets the exported fields other than Next.
func (t *Table) Summary() *Summary {
	if !t.isYoung && t.isEmpty() {
		return nil
	}
	s := t.stored
	s.Next = t.next
	s.sequence = t.sequence
	s.sharedIDsUntil = t.sharedIDsUntil
	s.hasDeltas = t.isYoung
	s.hasKeyIndex = t.unindexedFrom == allIndexed
	return &s
}

// Saved frees the staged changes, which the store now has. Call it when the commit of the last Stage has succeeded.
func (t *Topic) Saved() {
	if t.stagedCheckpoint {
		t.deltas = 0
		t.ids.draft.saved()
		for _, table := range t.staged {
			table.checkpointSaved()
		}
	}
	for _, table := range t.staged {
		table.buffered.saved()
	}
	t.buffered.saved()
	t.staged = nil
}

// Failed makes the next commit a checkpoint that writes the staged changes again. Call it when the commit of the last Stage has
// failed, whether or not the store has that commit.
func (t *Topic) Failed() {
	t.mustCheckpoint = true
	for _, table := range t.staged {
		table.touchYoung()
	}
	t.staged = nil
}

// DropCaches frees the memory that only makes the table faster.
func (t *Table) DropCaches() {
	if t.chunk.jobs == 0 {
		t.chunk = openChunk{}
	}
	if t.buffered.changes.isEmpty() {
		t.buffered.changes = changeSet{}
	}
	t.keyQueues.dropUnused()
	for i, x := range t.indexes {
		switch {
		case x == nil:
		case x.entries == 0 && len(x.deleted) == 0:
			t.indexes[i] = nil
		default:
			x.dropCache()
		}
	}
}

// Summary is what is stored of a table besides its keys and its deltas.
type Summary struct {
	Next int64 // see Table.Next

	// The next fields belong to the queue, which only stores them here.

	// PerKey is the limit for which the key queues were built; -1 while the limit changes.
	PerKey int64
	// Steady is a clock in ms that advances with the monotonic clock while the engine runs. Wall was read together with it.
	Steady, Wall int64
	// Event is at or above each Arrival.Event and Owner.Event of the table, and 1024 times the end of each of its jobs with an id.
	Event int64

	sequence       int64
	hasDeltas      bool
	hasKeyIndex    bool
	sharedIDsUntil int64

	// These describe the last checkpoint.
	unreadable int64
	keyQueues  int64
	indexes    []indexSummary // the indexes that have entries, by number
	lastPages  []indexed      // see indexDraft.lastPage
}

type indexSummary struct {
	index              Index
	entries, followers int64
	from               Entry // no entry is earlier; a scan from there skips the tombstones before it
}
