package broker

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/log"
)

// Reader is a queue or a consumer group, with what it needs of one partition.
type Reader struct {
	Name        string
	Queue       *queue.Queue // nil for a group
	From        int64        // it needs all records from here on
	Open, Dead  []meta.Range // a queue also needs these earlier records
	Finished    []meta.Range // and it needs these for its history
	Uncommitted bool         // the group has no offset in the partition

	spans int64 // see query.Unfinished
}

// String names the reader for a message.
func (r Reader) String() string {
	if r.Queue != nil {
		return "queue " + kafka.Printable(r.Name)
	}
	return "group " + kafka.Printable(r.Name)
}

// Needs reports whether the reader needs the record at an offset.
func (r Reader) Needs(offset int64) bool {
	contain := func(ranges []meta.Range) bool {
		i, _ := slices.BinarySearchFunc(ranges, offset+1, func(r meta.Range, end int64) int { return cmp.Compare(r.To, end) })
		return i < len(ranges) && ranges[i].From <= offset
	}
	return offset >= r.From || contain(r.Open) || contain(r.Dead) || contain(r.Finished)
}

// Readers lists a topic's queues, and the groups that subscribe to it or have committed an offset in it.
type Readers struct {
	// IsExact makes Of take longer, and leave out all that a queue does not need; see query.Reader.ExactlyUnfinished.
	IsExact bool

	queues    []*queue.Queue
	committed map[string]map[*Partition]int64 // by group
}

var errReadersLost = errors.New("the metadata store is damaged, and may have lost a reader")

// Readers returns the topic's readers as they are now. The caller holds no lock.
func (t *Topic) Readers() (Readers, error) {
	b := t.b
	r := Readers{queues: b.queues.QueuesOf(t.Name()), committed: map[string]map[*Partition]int64{}}

	// Members come before offsets: a group that commits and leaves in between must show in one of them.
	subscribers, err := t.subscribers()
	if err != nil {
		return r, err
	}
	for _, name := range subscribers {
		r.committed[name] = nil
	}
	offsets, err := b.GroupAdmin.TopicOffsets(t)
	if err != nil {
		return r, err
	}
	for name, inTopic := range offsets {
		r.committed[name] = map[*Partition]int64{}
		for _, o := range inTopic {
			r.committed[name][o.Partition] = o.Offset.Offset
		}
	}
	if b.meta.Damaged() {
		return r, errReadersLost
	}
	return r, nil
}

// Names returns the readers as Reader.String names them, sorted.
func (r Readers) Names() (names []string) {
	for _, q := range r.queues {
		names = append(names, Reader{Name: q.Name(), Queue: q}.String())
	}
	for group := range r.committed {
		names = append(names, Reader{Name: group}.String())
	}
	slices.Sort(names)
	return names
}

// slowestGroup returns the offset from which some group needs the records of a partition; math.MaxInt64 without a group.
func (r Readers) slowestGroup(p *Partition) int64 {
	from := int64(math.MaxInt64)
	for _, offsets := range r.committed {
		from = min(from, offsets[p])
	}
	return from
}

// subscribers returns the groups of which a member subscribes to the topic.
func (t *Topic) subscribers() ([]string, error) {
	b := t.b
	if err := b.GroupAdmin.beginGroupRead(); err != nil {
		return nil, err
	}
	defer b.endCall()
	return b.groups.Subscribers(t.Name())
}

// Of returns what each reader needs of a partition, starting with the reader that is furthest behind. The readers' progress may not be
// durable yet. Of takes the queues' locks, so the caller must hold no lock.
func (r Readers) Of(p *Partition) ([]Reader, error) {
	var all []Reader
	for name, offsets := range r.committed {
		offset, committed := offsets[p]
		all = append(all, Reader{Name: name, From: offset, Uncommitted: !committed})
	}
	for _, q := range r.queues {
		unfinished := q.Reader.Unfinished
		if r.IsExact {
			unfinished = q.Reader.ExactlyUnfinished
		}
		u, err := unfinished(p.tp)
		if err != nil {
			return nil, fmt.Errorf("queue %s: %w", kafka.Printable(q.Name()), err)
		}
		all = append(all, Reader{
			Name: q.Name(), Queue: q, From: u.Next, Open: u.Open, Dead: u.Dead, Finished: u.Finished, spans: u.Spans,
		})
	}
	slices.SortFunc(all, func(a, b Reader) int { return cmp.Or(cmp.Compare(a.From, b.From), cmp.Compare(a.Name, b.Name)) })
	return all, nil
}

// NeededBy returns the offsets that GC must keep for these readers. If there is no reader, it returns all offsets.
func (f *LogHandle) NeededBy(readers []Reader) log.Needed {
	if len(readers) == 0 {
		return log.Needed{}
	}
	from := f.LastStableOffset()
	var ranges []log.Range
	for _, r := range readers {
		from = min(from, r.From)
		for _, jobs := range [][]meta.Range{r.Open, r.Dead, r.Finished} {
			for _, job := range jobs {
				ranges = append(ranges, log.Range(job))
			}
		}
	}
	return log.NewNeeded(from, ranges)
}
