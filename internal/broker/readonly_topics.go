package broker

import (
	"errors"
	"io/fs"
	"maps"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/log"
)

// followInterval is the minimum time between two checks by FollowWriterIfDue.
const followInterval = 100 * time.Millisecond

// findTopics derives the topics from the partition directories. The store stays empty.
func (ct *Catalog) findTopics() error {
	infos, err := ct.b.o.FS.List(ct.b.cleanup.inTopics(""))
	if err != nil {
		return err
	}
	found, err := ct.topicsOnDisk(byTopic(infos))
	if err != nil {
		return err
	}
	if err := ct.setTopics(slices.Collect(maps.Values(found))); err != nil {
		return err
	}
	ct.b.cleanup.markStored(infos)
	return nil
}

// FollowWriter lets a read-only broker notice the topics and partitions that another engine has begun to write to, and the topics that
// it has deleted or made again. It lists topics/, and reads a small file for each topic. In any other broker it does nothing.
func (ct *Catalog) FollowWriter() error {
	if !ct.b.o.ReadOnly {
		return nil
	}
	if err := ct.b.beginCall(); err != nil {
		return err
	}
	defer ct.b.endCall()
	ct.admin.Lock()
	defer ct.admin.Unlock()
	if ct.b.CheckUnchanged() == nil {
		return nil
	}

	infos, err := ct.b.o.FS.List(ct.b.cleanup.inTopics(""))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return kafka.Storage(err)
	}
	dirs := byTopic(infos)
	found, err := ct.topicsOnDisk(dirs)
	if err != nil {
		return kafka.Storage(err)
	}
	for _, known := range ct.sortedTopics() {
		onDisk, isFound := found[known.Name()]
		hasLostFiles := dirs[known.Name()] == nil && slices.ContainsFunc(known.loadedPartitions(), (*Partition).hasFiles)
		if hasLostFiles || (isFound && onDisk.ID != known.ID()) {
			ct.withdraw(known)
		}
	}
	for _, onDisk := range found {
		if err := ct.adopt(onDisk); err != nil {
			return err
		}
	}
	ct.b.cleanup.markStored(infos)
	return nil
}

// FollowWriterIfDue calls FollowWriter at a limited rate, for frequent callers. It logs errors instead of returning them.
func (ct *Catalog) FollowWriterIfDue() {
	if !ct.b.o.ReadOnly {
		return
	}
	ct.looks.run(followInterval, func() {
		if err := ct.FollowWriter(); err != nil && !errors.Is(err, kafka.ErrClosed) {
			ct.b.o.Logger.Warn("cannot look for the writer's new topics and partitions", "error", err)
		}
	})
}

// adopt registers or grows a topic that has been found on the disk; Catalog.admin is held.
func (ct *Catalog) adopt(onDisk meta.Topic) error {
	if known, err := ct.Topic(onDisk.Name); err == nil {
		if known.PartitionCount() < onDisk.Partitions {
			ct.growTopic(known, onDisk.Partitions)
		}
		return nil
	}
	t, err := ct.newTopic(onDisk)
	if err != nil {
		return err
	}
	t.isFound = true
	ct.register(t)
	ct.notifyTopicChanged(t.Name())
	return nil
}

// byTopic sorts the entries of topics/ by the topics that they are named after.
func byTopic(infos []vfs.Info) map[string][]kafka.TopicPartition {
	dirs := map[string][]kafka.TopicPartition{}
	for _, info := range infos {
		if tp := parseDir(info.Name); tp.Topic != "" {
			dirs[tp.Topic] = append(dirs[tp.Topic], tp)
		}
	}
	return dirs
}

// topicsOnDisk returns the topics that have records, by name.
func (ct *Catalog) topicsOnDisk(dirs map[string][]kafka.TopicPartition) (map[string]meta.Topic, error) {
	found := map[string]meta.Topic{}
	for name, tps := range dirs {
		t, ok, err := ct.topicOnDisk(name, tps)
		if err != nil {
			return nil, err
		}
		if ok {
			found[name] = t
		}
	}
	return found, nil
}

// topicOnDisk derives a topic from the highest of its partition directories that has records.
func (ct *Catalog) topicOnDisk(name string, tps []kafka.TopicPartition) (_ meta.Topic, found bool, _ error) {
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
