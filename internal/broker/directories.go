package broker

import (
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strings"

	"github.com/runnelmq/runnel/log"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// This file matches the directories in topics/ with the partitions in meta. It removes nothing.

// inTopics returns the path of an entry of topics/, or of topics/ itself for "".
func (cl *cleanup) inTopics(name string) string {
	return path.Join(cl.b.o.dataDir().Part(datadir.Topics), name)
}

// topicIgnoringCase returns the live topic with this name in any case, or nil.
func (ct *Catalog) topicIgnoringCase(name string) *Topic {
	ct.topics.RLock()
	defer ct.topics.RUnlock()
	return ct.topics.byLowerName[strings.ToLower(name)]
}

// listed reports whether a result of List has exactly this name.
func listed(infos []vfs.Info, name string) bool {
	_, ok := slices.BinarySearchFunc(infos, name, func(i vfs.Info, s string) int { return strings.Compare(i.Name, s) })
	return ok
}

// written reports whether a partition has been appended to.
func written(st meta.Partition) bool { return st.Dirty || st.RecoveryPoint > 0 }

func (p *Partition) dirMissing() bool {
	_, err := p.b.o.FS.Stat(p.dir())
	return errors.Is(err, fs.ErrNotExist)
}

// setAsideStrays sets aside the directories that belong to no partition and no pending deletion. If retry is set, it handles only the
// directories that failed before.
func (cl *cleanup) setAsideStrays(retry bool) {
	infos, err := cl.b.o.FS.List(cl.inTopics(""))
	if err != nil {
		cl.b.o.Logger.Warn("cannot look for stray directories", "error", err)
		return
	}
	var failed []string
	for _, i := range infos {
		if !i.Dir || (retry && !slices.Contains(cl.strays, i.Name)) || !cl.isStray(i.Name, infos) {
			continue
		}
		err := cl.setAside(i.Name)
		if err == nil {
			continue
		}
		failed = append(failed, i.Name)
		if retry {
			continue
		}
		dir := cl.inTopics(i.Name)
		cl.b.o.Logger.Warn("cannot set aside a directory that belongs to no topic; will retry", "dir", dir, "error", err)
		if _, err := cl.b.o.FS.Stat(dir); err == nil && cl.b.o.Events.StrayDirectory != nil {
			cl.b.o.Events.StrayDirectory(dir, dir)
		}
	}
	// A stray whose name a new partition has taken is left to checkDir until that partition has opened.
	for _, name := range cl.strays {
		if p := cl.partitionOf(name, infos); p != nil && p.handle.Load() == nil {
			failed = append(failed, name)
		}
	}
	cl.mu.Lock()
	cl.strays = failed
	cl.mu.Unlock()
	if len(failed) > 0 {
		cl.retry.request()
	}
}

// isStray reports whether a directory has to be set aside. infos lists topics/.
func (cl *cleanup) isStray(name string, infos []vfs.Info) bool {
	return !strings.HasSuffix(name, suffixStray) && cl.partitionOf(name, infos) == nil &&
		!slices.ContainsFunc(cl.deletions, func(d *deletion) bool { return d.covers(name) })
}

// partitionOf returns the live partition that uses the directory with this name, or nil. infos lists topics/.
func (cl *cleanup) partitionOf(name string, infos []vfs.Info) *Partition {
	tp := parseDir(name)
	if p, err := cl.b.Catalog.Partition(tp); err == nil {
		return p
	}
	// On a file system that ignores case, the partition reaches the directory by a name that is not listed.
	if t := cl.b.Catalog.topicIgnoringCase(tp.Topic); t != nil {
		if p := t.Partition(tp.Partition); p != nil && !listed(infos, p.tp.String()) && !p.dirMissing() {
			return p
		}
	}
	return nil
}

// setAside renames a directory to <name>.<n>-stray, so that nothing in it is used or lost.
func (cl *cleanup) setAside(name string) error {
	from := cl.inTopics(name)
	for i := 0; ; i++ {
		to := cl.inTopics(vfs.FitName(name, fmt.Sprintf(".%d%s", i, suffixStray)))
		if _, err := cl.b.o.FS.Stat(to); err == nil {
			continue
		}
		if err := cl.b.o.FS.Rename(from, to); err != nil {
			return err
		}
		cl.b.o.Logger.Warn("directory belongs to no topic, set aside", "from", from, "to", to)
		if cl.b.o.Events.StrayDirectory != nil {
			cl.b.o.Events.StrayDirectory(from, to)
		}
		return cl.b.o.FS.SyncDir(cl.inTopics(""))
	}
}

// findStoredPartitions marks, at Open, the partitions that have a directory or have had records. It remembers the partitions whose
// directory is missing, for reportMissingDirs.
func (cl *cleanup) findStoredPartitions() {
	infos, err := cl.b.o.FS.List(cl.inTopics(""))
	if err != nil {
		for _, t := range cl.b.Catalog.sortedTopics() {
			t.assumeStored() // each partition reports its own error when it is used
		}
		return
	}
	cl.markStored(infos)
	for _, t := range cl.b.Catalog.sortedTopics() {
		if len(t.loadedPartitions()) == t.PartitionCount() {
			continue
		}
		numbers, err := cl.b.meta.WrittenPartitions(t.ID())
		if err != nil {
			cl.b.o.Logger.Warn("cannot look for missing partition directories", "topic", t.Name(), "error", err)
			t.assumeStored()
		}
		for _, n := range numbers {
			if p := t.Partition(n); p != nil && !listed(infos, p.tp.String()) {
				p.stored.Store(true)
				cl.withoutDirectory = append(cl.withoutDirectory, p)
			}
		}
	}
}

// markStored marks the partitions that have an entry in infos, which lists topics/.
func (cl *cleanup) markStored(infos []vfs.Info) {
	for _, i := range infos {
		if p := cl.partitionOf(i.Name, infos); p != nil {
			p.stored.Store(true)
		}
	}
}

// reportMissingDirs opens the partitions that have had records and have no directory, which reports the loss.
func (cl *cleanup) reportMissingDirs() {
	for _, p := range cl.withoutDirectory {
		if _, err := p.ensureOpen(); err != nil {
			cl.b.o.Logger.Error("partition directory is missing", "dir", p.dir())
		}
	}
	cl.withoutDirectory = nil
}

// checkDir checks the partition's directory before the log is opened. It refuses a directory that may hold another topic's records, and
// a missing directory that the log would mistake for an empty partition. skipped says that SkipCorrupt has been called.
func (p *Partition) checkDir(st meta.Partition, skipped bool) error {
	if err := p.b.Backups.survey.CheckPartition(p.tp); err != nil {
		return err
	}
	b, name := p.b, p.tp.String()
	dir := b.cleanup.inTopics(name)
	if written(st) {
		// With a recovery point or a log start, log.Open notices a missing directory by itself.
		if st.RecoveryPoint == 0 && st.LogStart == 0 && !skipped && p.dirMissing() {
			return p.checkRenamed()
		}
		return nil
	}
	for _, d := range b.cleanup.named(p.tp.Topic) {
		if d.topic.ID == p.id.Topic {
			continue // its own deletion has just begun
		}
		// Names that differ in case share a directory only on some file systems.
		if d.occupies(p.tp.Partition) && (d.topic.Name == p.tp.Topic || !p.dirMissing()) {
			return fmt.Errorf("%s holds files of a deleted topic that cannot be moved or removed yet", dir)
		}
	}
	if !b.cleanup.hasStray(name) || p.dirMissing() {
		return nil
	}
	if has, err := log.HasFiles(b.o.FS, dir); err != nil || !has {
		return err
	}
	return b.cleanup.setAside(name)
}

// checkRenamed returns an error if the partition's missing directory was moved or removed, and nil if it was never created. After a
// crash before the first recovery point, the two cases look the same in the checkpoints. So checkRenamed looks for the log under a
// longer name, and for a stored cache id, which shows that the directory existed.
func (p *Partition) checkRenamed() error {
	b, name := p.b, p.tp.String()
	infos, err := b.o.FS.List(b.cleanup.inTopics(""))
	if err != nil {
		return err
	}
	for _, i := range infos {
		rest, ok := strings.CutPrefix(i.Name, name)
		// A further digit makes it the name of another partition, as "orders-10" is beside "orders-1".
		if !ok || rest == "" || ('0' <= rest[0] && rest[0] <= '9') {
			continue
		}
		if id, err := log.ReadTopicID(b.o.FS, b.cleanup.inTopics(i.Name)); err == nil && id == p.id.Topic.String() {
			reason := fmt.Errorf("the directory was renamed to %s; the number of its records is unknown", i.Name)
			return &kafka.CorruptError{TopicPartition: p.tp, From: 0, To: 1, File: b.cleanup.inTopics(name), Reason: reason}
		}
	}
	if id, _ := b.meta.CacheID(p.id); id != "" {
		reason := errors.New("the directory is missing; the number of its records is unknown")
		return &kafka.CorruptError{TopicPartition: p.tp, From: 0, To: 1, File: p.dir(), Reason: reason}
	}
	return nil
}
