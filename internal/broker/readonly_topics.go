package broker

import (
	"errors"
	"io/fs"
	"slices"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
	"github.com/runnelmq/runnel/internal/vfs"
	"github.com/runnelmq/runnel/log"
)

// RefreshTopic is Topic, but a read-only broker also looks at the partition directories. It then knows the topic's
// partitions up to the highest one to which another engine has written. The error matches kafka.ErrUnknownTopic also if
// that engine has deleted the topic, or replaced it with another of the same name.
func (ct *Catalog) RefreshTopic(name string) (*Topic, error) {
	known, err := ct.Topic(name)
	if err != nil || !ct.b.o.ReadOnly {
		return known, err
	}
	ct.admin.Lock()
	defer ct.admin.Unlock()
	infos, err := ct.b.o.FS.List(ct.b.cleanup.inTopics(""))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, kafka.Storage(err)
	}
	onDisk, found, err := ct.topicOnDisk(name, infos)
	if err != nil {
		return nil, err
	}

	switch {
	case !found && ct.b.lockedByOther: // such a broker knows only topics that had a directory
		return nil, unknownTopic(name)
	case !found:
	case known.ID() != onDisk.ID:
		return nil, unknownTopic(name)
	case known.PartitionCount() < onDisk.Partitions:
		ct.growTopic(known, onDisk.Partitions)
	}
	ct.b.cleanup.markStored(infos)
	return known, nil
}

// topicOnDisk derives a topic from its highest partition with records. infos lists topics/, or a part of it.
func (ct *Catalog) topicOnDisk(name string, infos []vfs.Info) (_ meta.Topic, found bool, _ error) {
	var tps []kafka.TopicPartition
	for _, info := range infos {
		if tp := parseDir(info.Name); tp.Topic == name {
			tps = append(tps, tp)
		}
	}
	slices.SortFunc(tps, kafka.TopicPartition.Compare)
	for _, tp := range slices.Backward(tps) { // the highest partition tells all, so one file is read for a topic
		text, err := log.ReadTopicID(ct.b.o.FS, ct.b.cleanup.inTopics(tp.String()))
		if errors.Is(err, fs.ErrNotExist) {
			continue // nothing has been appended to it yet
		}
		if err != nil {
			return meta.Topic{}, false, err
		}
		id, err := meta.ParseTopicID(text)
		return meta.Topic{Name: name, ID: id, State: meta.Live, Partitions: int(tp.Partition) + 1}, err == nil, err
	}
	return meta.Topic{}, false, nil
}
