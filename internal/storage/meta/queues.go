package meta

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"math"
	"reflect"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// The state of queues has a key space of its own, so that scans of committed offsets do not walk over it.
const (
	spaceQueue      = 0x08
	spaceQueueState = 0x09
)

// MaxQueueName is the greatest length of a queue's name in bytes.
const MaxQueueName = math.MaxUint8

// Queue holds the settings that belong to a queue's name.
type Queue struct {
	MaxAttempts int32         `json:"maxAttempts"` // negative: no limit
	Lease       time.Duration `json:"leaseNs"`
	DeadLetter  string        `json:"deadLetter,omitempty"`
	Topics      []string      `json:"topics"` // all that it has been opened with, sorted

	PerKey       int32         `json:"perKey,omitempty"`
	DedupWindow  time.Duration `json:"dedupWindowNs,omitempty"`
	KeepDead     time.Duration `json:"keepDeadNs,omitempty"`
	KeepFinished time.Duration `json:"keepFinishedNs,omitempty"`
	RatePerKey   float64       `json:"ratePerKey,omitempty"`
	KeepValues   bool          `json:"keepValues,omitempty"`
	Paused       bool          `json:"paused,omitempty"`
	MaxRunTime   time.Duration `json:"maxRunTimeNs,omitempty"` // for Kafka clients; see queue.MaxRunTime

	HoldLateUndos bool `json:"holdLateUndos,omitempty"`

	MaxOpenJobs       int64         `json:"maxOpenJobs,omitempty"`
	MaxWait           time.Duration `json:"maxWaitNs,omitempty"`
	MaxOpenJobsPerKey int64         `json:"maxOpenJobsPerKey,omitempty"`

	// LongerLease is how long a worker in another process may still count on a lease from before Lease was lowered.
	LongerLease time.Duration `json:"longerLeaseNs,omitempty"`
	// HasWorkers says that workers in other processes are running, whose settings the next process has to keep until they rejoin.
	HasWorkers bool `json:"hasWorkers,omitempty"`
	// ShortensAt is the wall clock in ms from which a worker may shorten DedupWindow, KeepDead and KeepFinished; 0: none has asked to.
	ShortensAt int64 `json:"shortensAtMs,omitempty"`
	// Clock is what the queue knows of the wall clock; nil if it has never distrusted the wall clock.
	Clock *Clock `json:"clock,omitempty"`

	// GroupConfig has the settings that Kafka clients have given the share group, by Kafka's names. If a setting corresponds to a
	// field above, the field takes precedence.
	GroupConfig map[string]string `json:"groupConfig,omitempty"`
	// ExternalOnly says that a Kafka client has created the queue, and that no program has opened it since.
	ExternalOnly bool `json:"guestsOnly,omitempty"`
}

// MaxMillis is the greatest number of milliseconds that a time.Duration holds.
const MaxMillis = math.MaxInt64 / int64(time.Millisecond)

// QueueSettings lists the fields of Queue that a program sets and the tools show, in the order of the command's output.
var QueueSettings = []Setting{
	{Name: "MaxAttempts", Label: "Attempts", Zero: "no limit",
		Key: "share.delivery.count.limit", Default: 5, Min: 1, Max: math.MaxInt32},
	{Name: "Lease", IsDuration: true, Label: "Lease",
		Key: "share.record.lock.duration.ms", Default: 30_000, Min: 1, Max: math.MaxInt32},
	{Name: "DeadLetter", IsTopic: true, Label: "Dead-letter topic", Key: "errors.deadletterqueue.topic.name"},
	{Name: "PerKey", Label: "At a time for each key", Zero: "no limit",
		Key: "runnel.per.key", Max: math.MaxInt32, NotOnCluster: "do not look at keys"},
	{Name: "DedupWindow", IsDuration: true, Label: "Ids are remembered for", Zero: "none",
		Key: "runnel.dedup.window.ms", Max: MaxMillis, NotOnCluster: "have no ids"},
	{Name: "KeepDead", IsDuration: true, Label: "Dead jobs are kept for", Zero: "for ever",
		Key: "runnel.keep.dead.ms", Max: MaxMillis, NotOnCluster: "keep no dead jobs"},
	{Name: "KeepFinished", IsDuration: true, Label: "Finished jobs are kept for", Zero: "not at all",
		Key: "runnel.keep.finished.ms", Max: MaxMillis, NotOnCluster: "keep no history"},
	{Name: "RatePerKey", Label: "Starts in a second for each key", Zero: "no limit", NotOnCluster: "do not look at keys"},
	{Name: "KeepValues", Label: "Timelines keep values", Zero: "false", NotOnCluster: "keep no history"},
	{Name: "HoldLateUndos", Label: "Late undos are held", Zero: "false", NotOnCluster: "have no undos"},
	{Name: "MaxOpenJobs", Label: "Open jobs, at most", Zero: "no limit",
		Key: "runnel.max.open.jobs", Max: math.MaxInt32, NotOnCluster: "have no bounds"},
	{Name: "MaxWait", IsDuration: true, Label: "Wait of a new job, at most", Zero: "no limit",
		Key: "runnel.max.wait.ms", Max: MaxMillis, NotOnCluster: "have no bounds"},
	{Name: "MaxOpenJobsPerKey", Label: "Open jobs of each key, at most", Zero: "no limit",
		Key: "runnel.max.open.jobs.per.key", Max: math.MaxInt32, NotOnCluster: "have no bounds"},
}

// A Setting describes a stored option of a queue. Its methods take a pointer to a struct that has a field with its Name,
// such as Queue or stream.QueueConfig. The struct may hold a duration in ms instead, in a field whose name adds "Millis".
type Setting struct {
	Name                string
	IsDuration, IsTopic bool   // otherwise it is a count, a rate or a switch
	Label, Zero         string // its title on the page; what the command prints if it is not set
	Key                 string // its name for Kafka clients; "": they do not see it
	Default, Min, Max   int64  // for Kafka clients, with durations in ms. A Min of 0 makes the setting optional.
	NotOnCluster        string // completes "share groups ..."; "" if they have the setting
}

// field returns the setting's field in holder, and the factor that converts the field's value to the unit of Number.
func (s Setting) field(holder any) (_ reflect.Value, unit int64) {
	fields := reflect.ValueOf(holder).Elem()
	if millis := fields.FieldByName(s.Name + "Millis"); millis.IsValid() {
		return millis, int64(time.Millisecond)
	}
	return fields.FieldByName(s.Name), 1
}

// Number returns a count, a duration in ns, the bits of a rate, or 1 for a switch that is on. It has the sign of the value, and is 0 for
// a topic.
func (s Setting) Number(holder any) int64 {
	switch field, unit := s.field(holder); {
	case field.CanInt():
		return field.Int() * unit
	case field.CanFloat():
		return int64(math.Float64bits(field.Float()))
	case field.Kind() == reflect.Bool && field.Bool():
		return 1
	}
	return 0
}

// Text returns the value as Go prints it, such as "10", "1m0s" or the name of a topic.
func (s Setting) Text(holder any) string {
	if s.IsDuration {
		return time.Duration(s.Number(holder)).String()
	}
	field, _ := s.field(holder)
	return fmt.Sprint(field)
}

// Set stores text if the setting is a topic, and otherwise number, which has the unit of Number.
func (s Setting) Set(holder any, number int64, text string) {
	switch field, unit := s.field(holder); {
	case s.IsTopic:
		field.SetString(text)
	case field.CanInt():
		field.SetInt(number / unit)
	case field.CanFloat():
		field.SetFloat(math.Float64frombits(uint64(number)))
	default:
		field.SetBool(number != 0)
	}
}

// CopyQueueSettings copies the fields of QueueSettings from one struct to another; see Setting.
func CopyQueueSettings(to, from any) {
	for _, s := range QueueSettings {
		s.Set(to, s.Number(from), s.Text(from))
	}
}

func queueKey(name string) []byte { return append([]byte{spaceQueue}, name...) }

func decodeQueue(v []byte) (q Queue, err error) {
	if json.Unmarshal(v, &q) != nil || q.MaxAttempts == 0 || q.Lease <= 0 {
		return Queue{}, corrupt("queue", v)
	}
	return q, nil
}

// Queues returns all queues by name. A queue whose settings do not decode has zero settings, and Verify reports it.
func (s *Store) Queues() (map[string]Queue, error) {
	all := map[string]Queue{}
	err := s.scan([]byte{spaceQueue}, func(name, v []byte) error {
		all[string(name)], _ = decodeQueue(v)
		return nil
	})
	return all, err
}

// CheckQueue returns kafka.ErrCorrupt if a queue of this name may have been lost to damage.
func (s *Store) CheckQueue(name string) error { return s.checkLost(nil, keySpan(queueKey(name))) }

// SetQueue adds a queue's settings to the batch.
func (b *Batch) SetQueue(name string, q Queue) {
	v, _ := json.Marshal(q) // strings and numbers cannot fail
	b.set(queueKey(name), v)
}

// DeleteQueue durably removes a queue and its state. It finds the state by scanning the keys, since the queue's list of topics
// may have been lost to damage.
func (s *Store) DeleteQueue(name string) error {
	b := s.NewBatch()
	for _, root := range [][]byte{nil, olderKey(nil)} { // a repair must not bring the keys back
		b.delete(slices.Concat(root, queueKey(name)))
		for _, kind := range []byte{spaceQueueState, spaceJobs} {
			space := slices.Concat(root, []byte{kind})
			err := s.eachPrefix(space, len(root)+partitionPrefix, func(it iterator, partition []byte) {
				keys := slices.Concat(partition, []byte{byte(len(name))}, []byte(name))
				if it.SeekGE(keys) && bytes.HasPrefix(it.Key(), keys) {
					b.deletePrefix(keys)
				}
			})
			if err != nil {
				return err
			}
		}
	}
	return b.Commit(true)
}

// DeleteQueueState adds the removal of a queue's floor and runs in p to the batch.
func (b *Batch) DeleteQueueState(p PartitionID, queue string) { b.deletePrefix(p.floorKey(queue)) }

// DeleteQueueTopic adds the removal of all that a queue knows of a topic to the batch.
func (b *Batch) DeleteQueueTopic(topic TopicID, partitions int, queue string) {
	b.deletePrefix(PartitionID{topic, jobtable.AllPartitions}.jobsPrefix(queue))
	for n := range int32(partitions) {
		p := PartitionID{topic, n}
		b.DeleteQueueState(p, queue)
		b.deletePrefix(p.jobsPrefix(queue))
	}
}

// eachPrefix calls fn with each distinct prefix of n bytes among the keys of a space. fn may move the iterator.
func (s *Store) eachPrefix(space []byte, n int, fn func(it iterator, prefix []byte)) error {
	return s.readIsolating(func(db database) error {
		it, err := db.Iterate(space, prefixEnd(space))
		if err != nil {
			return readError(err)
		}
		for ok := it.First(); ok; {
			if len(it.Key()) < n {
				ok = it.Next()
				continue
			}
			prefix := bytes.Clone(it.Key()[:n])
			fn(it, prefix)
			ok = it.Error() == nil && it.SeekGE(prefixEnd(prefix))
		}
		return readError(it.Close())
	})
}

// RecordState is the state of a record in a run. The numbers are stored.
type RecordState uint8

const (
	// Available records are delivered when they are due.
	Available RecordState = iota
	// InWork records have a lease. In a store that has just been opened, they had a lease when the process crashed.
	InWork
	// Finished records are accepted, gone, or in the job table. Offsets that hold nothing to deliver are finished too.
	Finished
	// DeadLetterPending records wait for their copies in the dead-letter topic.
	DeadLetterPending
	// Dead records have been given up.
	Dead
)

// RecordStatus is what a run stores of its records. The zero value is that of a record that was never delivered.
type RecordStatus struct {
	State    RecordState
	Crashes  uint8 // in a row at which it was in work
	Attempts int32
	Time     int64 // wall clock in ms at which it was released or died
	Delay    int64 // ms from Time until it is due
	Reason   string
}

// QueueRun is a range [From, To) of offsets that have the same status. Only earlier versions wrote runs. A queue moves them into
// its job table when it loads them.
type QueueRun struct {
	From, To int64
	RecordStatus
}

// QueueFloor is a queue's position in a partition.
type QueueFloor struct {
	Offset  int64 // everything below is finished
	Cleaned int64 // the cleaner point when the queue began: gaps below it may be older than the queue
	// Jobs is the summary of the job table, or nil if the table is empty. A version that does not know summaries fails to decode
	// the floor, and so does not mistake the table's jobs for finished.
	Jobs *jobtable.Summary
}

// Next returns the first offset whose record the job table knows nothing about. The runs begin there.
func (f QueueFloor) Next() int64 {
	if f.Jobs != nil {
		return f.Jobs.Next
	}
	return f.Offset
}

func (p PartitionID) queuePrefix(room int) []byte {
	k := append(make([]byte, 0, partitionPrefix+room), spaceQueueState)
	return binary.BigEndian.AppendUint32(append(k, p.Topic[:]...), uint32(p.Partition))
}

// floorKey returns the key of a queue's floor in p. It is also the prefix of the keys of the runs.
func (p PartitionID) floorKey(queue string) []byte {
	return append(append(p.queuePrefix(1+len(queue)+8), byte(len(queue))), queue...)
}

func (p PartitionID) runKey(queue string, from int64) []byte {
	return binary.BigEndian.AppendUint64(p.floorKey(queue), uint64(from))
}

func (f QueueFloor) encode() []byte {
	v := binary.BigEndian.AppendUint64(putInt64(f.Offset), uint64(f.Cleaned))
	if f.Jobs != nil {
		v = f.Jobs.AppendTo(v)
	}
	return v
}

const floorLength = 16

func decodeQueueFloor(v []byte) (f QueueFloor, ok bool) {
	if len(v) < floorLength {
		return QueueFloor{}, false
	}
	f = QueueFloor{Offset: int64(binary.BigEndian.Uint64(v)), Cleaned: int64(binary.BigEndian.Uint64(v[8:]))}
	ok = true
	if len(v) > floorLength {
		f.Jobs, ok = jobtable.DecodeSummary(v[floorLength:])
	}
	if !ok || f.Offset < 0 || f.Cleaned < 0 || f.Next() < f.Offset {
		return QueueFloor{}, false
	}
	return f, true
}

const runHeader = 30

func (r QueueRun) encode() []byte {
	v := binary.BigEndian.AppendUint64(make([]byte, 0, runHeader+len(r.Reason)), uint64(r.To))
	v = binary.BigEndian.AppendUint32(append(v, byte(r.State), r.Crashes), uint32(r.Attempts))
	v = binary.BigEndian.AppendUint64(v, uint64(r.Time))
	return append(binary.BigEndian.AppendUint64(v, uint64(r.Delay)), r.Reason...)
}

// queueEntry is a decoded key of a queue in a partition: its floor or a run.
type queueEntry struct {
	queue   string
	isFloor bool
	floor   QueueFloor
	run     QueueRun
}

// decodeQueueEntry decodes a value and the part of its key after the partition.
func decodeQueueEntry(k, v []byte) (e queueEntry, err error) {
	if len(k) == 0 || len(k) <= int(k[0]) {
		return e, corrupt("queue state", k)
	}
	end := 1 + int(k[0])
	e.queue, k = string(k[1:end]), k[end:]
	i64 := func(b []byte) int64 { return int64(binary.BigEndian.Uint64(b)) }
	valid := false
	switch {
	case len(k) == 0:
		e.isFloor = true
		e.floor, valid = decodeQueueFloor(v)
	case len(k) == 8 && len(v) >= runHeader:
		r := QueueRun{i64(k), i64(v), RecordStatus{
			State: RecordState(v[8]), Crashes: v[9], Attempts: int32(binary.BigEndian.Uint32(v[10:])),
			Time: i64(v[14:]), Delay: i64(v[22:]), Reason: string(v[runHeader:]),
		}}
		e.run, valid = r, 0 <= r.From && r.From < r.To && r.State <= Dead && r.Attempts >= 0 && r.Delay >= 0
	}
	if !valid {
		return e, corrupt("queue state", v)
	}
	return e, nil
}

// checkQueueKey returns an error if k is a key of a queue and does not decode.
func checkQueueKey(k, v []byte) (err error) {
	switch {
	case len(k) == 0:
	case k[0] == spaceQueue:
		_, err = decodeQueue(v)
	case k[0] == spaceQueueState:
		_, err = decodeQueueEntry(k[min(len(k), partitionPrefix):], v)
	case k[0] == spaceJobs:
		err = checkJobKey(k, v)
	}
	return err
}

// QueueState returns a queue's floor in p, nil if it has none, and its runs by offset. After a Repair the runs may
// overlap or leave gaps. It returns kafka.ErrCorrupt if some of the keys may be lost.
func (s *Store) QueueState(p PartitionID, queue string) (floor *QueueFloor, runs []QueueRun, err error) {
	before, prefix := s.knownDamage(), p.floorKey(queue)
	name := p.floorKey(queue)[partitionPrefix:]
	err = s.scan(prefix, func(suffix, v []byte) error {
		e, err := decodeQueueEntry(append(name, suffix...), v)
		if e.isFloor {
			floor = new(e.floor)
		} else {
			runs = append(runs, e.run)
		}
		return err
	})
	if err == nil {
		err = s.checkLost(before, prefixSpan(prefix...))
	}
	return floor, runs, err
}

// SetQueueFloor adds a queue's floor in p to the batch. The floor must not be ahead of the durable end.
func (b *Batch) SetQueueFloor(p PartitionID, queue string, f QueueFloor) {
	b.set(p.floorKey(queue), f.encode())
}

// SetQueueRun adds a run to the batch. The run must not be ahead of the durable end.
func (b *Batch) SetQueueRun(p PartitionID, queue string, r QueueRun) {
	b.set(p.runKey(queue, r.From), r.encode())
}

// DeleteQueueRun adds the removal of the run that begins at from to the batch.
func (b *Batch) DeleteQueueRun(p PartitionID, queue string, from int64) {
	b.delete(p.runKey(queue, from))
}

// ClampQueues durably drops what queues know of p's offsets from end on. It returns the queues that it has changed,
// with the offset that each had reached. A queue that finds jobs beyond Next drops those itself.
func (s *Store) ClampQueues(p PartitionID, end int64) (reached map[string]int64, err error) {
	b, reached := s.NewBatch(), map[string]int64{}
	err = s.scan(p.queuePrefix(0), func(k, v []byte) error {
		e, err := decodeQueueEntry(k, v)
		to := max(e.floor.Next(), e.run.To)
		switch {
		case err != nil || to <= end: // a bad value stops its queue, not the partition
			return nil
		case e.isFloor:
			if e.floor.Jobs != nil {
				e.floor.Jobs.Next = end
				b.deleteNotesFrom(p, e.queue, end) // other records will get those offsets
			}
			b.SetQueueFloor(p, e.queue, QueueFloor{min(end, e.floor.Offset), min(end, e.floor.Cleaned), e.floor.Jobs})
		case e.run.From < end:
			b.SetQueueRun(p, e.queue, QueueRun{e.run.From, end, e.run.RecordStatus})
		default:
			b.DeleteQueueRun(p, e.queue, e.run.From)
		}
		reached[e.queue] = max(reached[e.queue], to)
		return nil
	})
	if err != nil || len(reached) == 0 {
		return nil, err
	}
	return reached, b.Commit(true)
}

// DropStrayQueueState removes the state of queues in topics that are not live. Such state remains when a version without queues
// deletes a topic, or when a write races with a deletion. Not synced.
func (s *Store) DropStrayQueueState(live func(TopicID) bool) error {
	b := s.NewBatch()
	for _, space := range []byte{spaceQueueState, spaceJobs} {
		err := s.eachPrefix([]byte{space}, 1+len(TopicID{}), func(_ iterator, topic []byte) {
			if !live(TopicID(topic[1:])) {
				b.deletePrefix(topic)
			}
		})
		if err != nil {
			return err
		}
	}
	if b.b.Empty() {
		return nil
	}
	return b.Commit(false)
}
