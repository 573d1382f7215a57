package meta

import (
	"encoding/json"
	"fmt"
	"io"
)

// DeletionKind says what a Deletion has removed.
type DeletionKind int

// The kinds of Deletion.
const (
	TopicDeleted DeletionKind = iota
	RecordsDeleted
	OffsetsDeleted
	QueueDeleted
)

// Deletion is a change of the store that removes something of the user's.
type Deletion struct {
	Kind      DeletionKind
	Name      string      // of the topic, the group or the queue
	Partition PartitionID // of RecordsDeleted
	Before    int64       // the new log start offset of RecordsDeleted
}

// Describe returns a sentence in which names are quoted. partition is the name of Deletion.Partition.
func (d Deletion) Describe(partition string) string {
	switch d.Kind {
	case TopicDeleted:
		return fmt.Sprintf("the topic %q is deleted", d.Name)
	case RecordsDeleted:
		return fmt.Sprintf("the records of %q before offset %d are deleted", partition, d.Before)
	case OffsetsDeleted:
		return fmt.Sprintf("offsets of the group %q are deleted", d.Name)
	}
	return fmt.Sprintf("the queue %q is deleted", d.Name)
}

// FindDeletions calls found with each deletion in a stream of changes. It returns the same errors as Replay.
func FindDeletions(r io.Reader, found func(Deletion)) error {
	return readChanges(r, func(kind byte, key, value []byte) error {
		var topic Topic
		switch {
		case kind == changeSet && key[0] == spaceDeletion && json.Unmarshal(value, &topic) == nil:
			found(Deletion{Kind: TopicDeleted, Name: topic.Name})
		case kind == changeSet && partitionKind(key) == kindStart:
			p, _, _, _ := splitPartitionKey(key[1:])
			if before, err := getInt64("log start", value); err == nil {
				found(Deletion{Kind: RecordsDeleted, Partition: p, Before: before})
			}
		case kind == changeDelete && partitionKind(key) == kindOffset:
			found(Deletion{Kind: OffsetsDeleted, Name: string(key[partitionPrefix+1:])})
		case kind == changeDelete && key[0] == spaceQueue:
			found(Deletion{Kind: QueueDeleted, Name: string(key[1:])})
		}
		return nil
	})
}
