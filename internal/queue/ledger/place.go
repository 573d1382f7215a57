package ledger

import (
	"fmt"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// Place is where a job is.
type Place struct {
	kafka.TopicPartition
	Offset int64
}

// Key is like a Place, but points to the partition instead of naming it. If a topic is deleted and its name is used again, a key still
// refers to the old topic.
type Key struct {
	Partition *Partition
	Offset    int64
}

// Place returns the place of an offset.
func (p *Partition) Place(offset int64) Place { return Place{p.TP, offset} }

// Place returns the place of a key.
func (k Key) Place() Place { return k.Partition.Place(k.Offset) }

// Key returns the key of an offset. p may be nil.
func (p *Partition) Key(offset int64) Key { return Key{p, offset} }

// StoredPlace returns the place of an offset as the tables have it.
func (p *Partition) StoredPlace(offset int64) jobtable.Place {
	return jobtable.Place{Topic: p.ID.Topic, Partition: p.TP.Partition, Offset: offset}
}

// NamedPlace converts a stored place to a Place. The topic's name is "" if the queue no longer has the topic.
func (q *Queue) NamedPlace(stored *jobtable.Place) (at Place) {
	at.Partition = stored.Partition
	at.Offset = stored.Offset
	if p := q.PartitionAt(stored); p != nil {
		at.Topic = p.TP.Topic
	}
	return at
}

// UnknownPlace returns kafka.ErrUnknownJob for a place. It needs no lock.
func (q *Queue) UnknownPlace(at Place) error {
	return fmt.Errorf("%w: %s offset %d in queue %q", kafka.ErrUnknownJob, at.TopicPartition, at.Offset, q.Name)
}

// UnknownID returns kafka.ErrUnknownJob for an id. It needs no lock.
func (q *Queue) UnknownID(id string) error {
	return fmt.Errorf("%w: %.300q in queue %q", kafka.ErrUnknownJob, id, q.Name)
}
