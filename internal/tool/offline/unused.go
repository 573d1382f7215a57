package offline

import (
	"strings"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// traces holds the partitions of which a directory has any sign. The others have never been used, and a topic may have
// a million of them.
type traces struct {
	entries map[kafka.TopicPartition]bool // in topics/, in lower case, since a file system may ignore case
	keys    map[meta.PartitionID]bool
}

// findTraces lists the partitions that have a directory or a key.
func (s *survey) findTraces() error {
	infos, err := list(s.FS, s.abs(datadir.Topics))
	if err != nil {
		return err
	}
	s.traces.entries = map[kafka.TopicPartition]bool{}
	for _, entry := range infos {
		if tp, ok := parsePartition(strings.ToLower(entry.Name)); ok {
			s.traces.entries[tp] = true
		}
	}
	s.traces.keys, _ = s.store.PartitionsWithKeys() // after an error it is nil, and each partition reports its own
	return nil
}

// unused reports whether there is nothing to check in a partition.
func (s *survey) unused(t meta.Topic, n int32) bool {
	tp := kafka.TopicPartition{Topic: t.Name, Partition: n}
	if s.traces.keys == nil { // they could not be listed
		return false
	}
	hasKeys := s.traces.keys[meta.PartitionID{Topic: t.ID, Partition: n}]
	hasEntry := s.traces.entries[kafka.TopicPartition{Topic: strings.ToLower(t.Name), Partition: n}]
	return !hasKeys && !hasEntry && s.renamed[tp] == "" && s.quarantine[tp] == nil
}
