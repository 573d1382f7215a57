package queue

import (
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
)

// Unfinished says which records of a partition a queue still needs.
type Unfinished struct {
	Open, Dead []meta.Range // of the offsets below Next; each of them holds a record
	Next       int64        // no record from here on has been delivered
}

// Unfinished returns the records of a partition that the queue has not accepted.
func (q *Queue) Unfinished(tp kafka.TopicPartition) (u Unfinished, err error) {
	if err := q.lock(); err != nil {
		return u, err
	}
	defer q.unlock()

	t := q.topics[tp.Topic]
	if t == nil || int(tp.Partition) >= len(t.partitions) {
		return u, kafka.ErrUnknownTopic
	}
	p := t.partitions[tp.Partition]
	if !p.refresh() {
		return u, p.failure.err
	}

	u.Next = p.runs.next
	p.runs.byOffset.Ascend(func(r *run) bool {
		switch r.State {
		case meta.Finished:
		case meta.Dead:
			u.Dead = append(u.Dead, meta.Range{From: r.from, To: r.to})
		default:
			u.Open = append(u.Open, meta.Range{From: r.from, To: r.to})
		}
		return true
	})
	return u, nil
}
