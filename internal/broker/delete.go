package broker

import (
	"encoding/hex"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/runnelmq/runnel/log"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// deletion is a deleted topic whose files or keys may still exist. Each step can be repeated after a crash or an error:
//
//  1. The topic's entry in meta becomes a pending deletion, keyed by topic id. No file is touched before.
//  2. Each directory is renamed to <topic>-<partition>.<id>-delete, which frees its name. One that cannot be renamed,
//     such as a mount point, stays in place.
//  3. The log's files are removed if partition.metadata has the topic's id, and then the directory if it is empty.
//  4. The pending deletion and the keys of the partitions are dropped.
//
// A new partition of the same name does not open while old records may lie under that name (checkDir). Once it may
// open, the deletion leaves its directory alone (owns).
type deletion struct {
	topic       meta.Topic
	recorded    bool                            // step 1 is known to be durable
	inDoubt     atomic.Bool                     // step 1 has failed, so the store may still have the topic
	partitions  []*Partition                    // the journal keeps their records until step 1 is durable
	keysDropped bool                            // the partitions' keys were dropped ahead of step 4
	last        atomic.Pointer[deletionAttempt] // nil before the first
	lookedUp    []vfs.Info                      // if not nil, the next attempt uses it instead of listing topics/
}

// deletionAttempt is the result of steps 2 and 3, by partition number. It does not change once it is published.
type deletionAttempt struct {
	failed   map[int32]error // why the directory is still there
	occupied map[int32]bool  // old records may lie under the partition's own name; nil: not known for any partition
	err      error           // the first failure that may have left records on the disk
}

// deletedDir is a directory of a deleted topic.
type deletedDir struct {
	name      string // in topics/
	partition int32
	renamed   bool
}

func (d *deletion) topicPartition(n int32) kafka.TopicPartition {
	return kafka.TopicPartition{Topic: d.topic.Name, Partition: n}
}

// suffix ends the names of the renamed directories.
func (d *deletion) suffix() string { return "." + hex.EncodeToString(d.topic.ID[:]) + suffixDelete }

// occupies reports whether old records may lie under the name of partition n.
func (d *deletion) occupies(n int32) bool {
	a := d.last.Load()
	return int(n) < d.topic.Partitions && (a == nil || a.occupied == nil || a.occupied[n])
}

// covers reports whether the deletion is still working on this name in topics/.
func (d *deletion) covers(name string) bool {
	if tp := parseDir(name); tp.Topic == d.topic.Name {
		a := d.last.Load()
		return d.occupies(tp.Partition) || (a != nil && a.failed[tp.Partition] != nil)
	}
	return strings.HasSuffix(name, d.suffix())
}

// fail notes that records of partition n may still be on the disk.
func (a *deletionAttempt) fail(n int32, err error) {
	a.failed[n] = kafka.Storage(err)
	if a.err == nil {
		a.err = a.failed[n]
	}
}

// DeleteTopic deletes a topic, durably, and removes its files. What cannot be removed is reported and retried. The
// error matches kafka.ErrStorage if the topic is deleted but its records may still be on the disk.
func (ct *Catalog) DeleteTopic(name string) error { return ct.changeTopic(name, ct.deleteTopic) }

func (ct *Catalog) deleteTopic(t *Topic) error {
	if err := ct.b.meta.Err(); err != nil {
		return err // nothing has happened yet
	}
	d := &deletion{topic: t.toMeta()}
	ct.b.cleanup.add(d)
	err := ct.b.cleanup.recordDeletions([]*deletion{d})
	// A write that failed may be durable all the same: nothing more may be acknowledged in the topic.
	d.partitions = ct.withdraw(t)
	if err != nil {
		ct.b.cleanup.retry.request()
		return kafka.OutcomeUnknown(err)
	}
	d.lookedUp = ct.b.cleanup.lookUpDirs(t)
	if err := ct.b.cleanup.finishDeletion(d); err != nil {
		return fmt.Errorf("topic %s is deleted, its files are not yet: %w", t.Name(), kafka.Storage(err))
	}
	return nil
}

// withdraw ends all use of a deleted topic, and returns its loaded partitions; Catalog.admin is held.
func (ct *Catalog) withdraw(t *Topic) []*Partition {
	t.deleted.Store(true)
	ct.unregister(t)
	ct.notifyTopicChanged(t.Name())
	t.outdateBound() // for the calls that wait for room
	partitions := t.loadedPartitions()
	for _, p := range partitions {
		p.abandon()
	}
	return partitions
}

// recordDeletions performs step 1 where it is not known to be durable.
func (cl *cleanup) recordDeletions(ds []*deletion) error {
	for _, d := range ds {
		if d.recorded {
			continue
		}
		err := cl.b.meta.BeginDeletion(d.topic)
		d.inDoubt.Store(err != nil)
		if err != nil {
			return err
		}
		d.recorded = true
	}
	return nil
}

func (cl *cleanup) finishDeletions() {
	for _, d := range cl.pending() {
		_ = cl.finishDeletion(d) // a failure is reported and retried
	}
}

// finishDeletion performs the remaining steps, and schedules a retry if one fails. It returns nil if the topic's
// records are gone, even if a directory is left.
func (cl *cleanup) finishDeletion(d *deletion) error {
	done := false
	defer func() {
		if !done {
			cl.retry.request()
		}
	}()
	// A later topic of this name may come back with its directories until its own deletion is durable.
	if err := cl.recordDeletions(cl.named(d.topic.Name)); err != nil {
		return err
	}
	for _, p := range d.partitions {
		p.leaveJournal()
	}
	d.partitions = nil
	dirs, a := cl.findDeletedDirs(d)
	cl.removeDirs(d, dirs, a)
	cl.publishAttempt(d, a)
	if len(a.failed) > 0 {
		if !d.keysDropped { // committed offsets need not wait for the files
			d.keysDropped = cl.b.meta.DropPartitions(d.topic.ID) == nil
		}
		return a.err
	}
	if err := cl.b.meta.DropTopic(d.topic); err != nil {
		return err
	}
	cl.remove(d)
	done = true
	return nil
}

// inspectDeletion reports the directories that are left, in a read-only broker.
func (cl *cleanup) inspectDeletion(d *deletion) {
	dirs, a := cl.findDeletedDirs(d)
	for _, dir := range dirs {
		a.fail(dir.partition, fmt.Errorf("cannot remove %s: %w", cl.inTopics(dir.name), kafka.ErrReadOnly))
	}
	cl.publishAttempt(d, a)
}

// findDeletedDirs begins an attempt: it returns the directories of the deleted topic.
func (cl *cleanup) findDeletedDirs(d *deletion) (dirs []deletedDir, a *deletionAttempt) {
	a = &deletionAttempt{failed: map[int32]error{}}
	infos, err := cl.listForDeletion(d)
	if err != nil {
		if last := d.last.Load(); last != nil {
			a.failed, a.occupied = maps.Clone(last.failed), last.occupied
		}
		a.fail(0, err)
		return nil, a
	}
	a.occupied = map[int32]bool{}
	suffix, successor := d.suffix(), cl.b.Catalog.topicIgnoringCase(d.topic.Name)
	for _, i := range infos {
		name, renamed := strings.CutSuffix(i.Name, suffix)
		tp := parseDir(name) // older versions cut the number off a long name; it is 0 then
		if !renamed {
			owned, err := cl.owns(d, tp, successor)
			if err != nil {
				a.occupied[tp.Partition] = true
				a.fail(tp.Partition, err)
			}
			if !owned {
				continue
			}
		}
		if info, err := cl.b.o.FS.Stat(cl.inTopics(i.Name)); err == nil && !info.Dir { // unlike List, Stat follows links
			continue
		}
		if !renamed {
			a.occupied[tp.Partition] = true
		}
		dirs = append(dirs, deletedDir{i.Name, tp.Partition, renamed})
	}
	return dirs, a
}

// maxLookups is the number of partitions up to which a deletion looks for their directories one by one.
const maxLookups = 1024

// lookUpDirs returns the entries of topics/ that are named after the partitions of a topic that has just been deleted.
// Unlike a listing, it costs the same among any number of other topics. It returns nil if only a listing can tell.
func (cl *cleanup) lookUpDirs(t *Topic) []vfs.Info {
	// Where names ignore case, a lookup may find a directory that another deletion or a stray has left.
	leftovers := len(cl.named(t.Name())) > 1 || len(cl.strays) > 0
	if leftovers || t.PartitionCount() > maxLookups {
		return nil
	}
	found := []vfs.Info{}
	for n := range int32(t.PartitionCount()) {
		name := kafka.TopicPartition{Topic: t.Name(), Partition: n}.String()
		_, err := cl.b.o.FS.Stat(cl.inTopics(name))
		p := t.loadedPartition(n)
		switch {
		case err == nil:
			found = append(found, vfs.Info{Name: name})
		case !errors.Is(err, fs.ErrNotExist):
			return nil
		case p != nil && p.hasFiles():
			return nil // it may be a link that leads nowhere
		}
	}
	return found
}

// listForDeletion returns entries of topics/ that include all those of a deleted topic.
func (cl *cleanup) listForDeletion(d *deletion) ([]vfs.Info, error) {
	if infos := d.lookedUp; infos != nil {
		d.lookedUp = nil // the attempt will rename them
		return infos, nil
	}
	return cl.b.o.FS.List(cl.inTopics(""))
}

// owns reports whether the directory named tp is the deleted topic's. successor is the live topic of that name, or nil.
func (cl *cleanup) owns(d *deletion, tp kafka.TopicPartition, successor *Topic) (bool, error) {
	n := tp.Partition
	if tp.Topic != d.topic.Name || int(n) >= d.topic.Partitions {
		return false, nil
	}
	if id, err := log.ReadTopicID(cl.b.o.FS, cl.inTopics(tp.String())); err == nil {
		return id == d.topic.ID.String(), nil
	}
	if successor == nil || int(n) >= successor.PartitionCount() {
		return true, nil
	}
	// There is no id. The successor may be writing it right now, or may have lost it to damage.
	if !d.occupies(n) {
		return false, nil
	}
	st, err := cl.b.meta.Partition(meta.PartitionID{Topic: successor.ID(), Partition: n})
	return err == nil && !written(st), err
}

// removeDirs performs steps 2 and 3. A directory that fails does not hold up the others.
func (cl *cleanup) removeDirs(d *deletion, dirs []deletedDir, a *deletionAttempt) {
	moved := false
	for i, dir := range dirs {
		// A long name loses the end of the topic, not the number that tells its directories apart.
		to := vfs.FitName(d.topic.Name, fmt.Sprintf("-%d%s", dir.partition, d.suffix()))
		if !dir.renamed && cl.b.o.FS.Rename(cl.inTopics(dir.name), cl.inTopics(to)) == nil {
			dirs[i].name = to
			dirs[i].renamed = true
			moved = true
			delete(a.occupied, dir.partition)
		}
	}
	if moved && !cl.syncTopics(dirs, a) {
		return
	}
	for _, dir := range dirs {
		cl.removeDir(d, dir, a)
	}
	if len(a.failed) == 0 {
		cl.syncTopics(dirs, a)
	}
}

// syncTopics syncs topics/ and reports success. A failure counts for each of dirs, or for partition 0 without any.
func (cl *cleanup) syncTopics(dirs []deletedDir, a *deletionAttempt) bool {
	err := cl.b.o.FS.SyncDir(cl.inTopics(""))
	if err == nil {
		return true
	}
	for _, dir := range dirs {
		a.fail(dir.partition, err)
	}
	if len(dirs) == 0 {
		a.fail(0, err)
	}
	return false
}

// removeDir performs step 3 for one directory. A directory that holds a log without the topic's id is set aside instead.
func (cl *cleanup) removeDir(d *deletion, dir deletedDir, a *deletionAttempt) {
	name := cl.inTopics(dir.name)
	left, err := log.Remove(cl.b.o.FS, name, d.topic.ID.String())
	stray := errors.Is(err, log.ErrStray)
	if stray {
		err = cl.setAside(dir.name)
	} else if err == nil && !dir.renamed {
		err = cl.b.o.FS.SyncDir(name) // a new partition may move in, so the old id must not come back
	}
	if err != nil {
		a.fail(dir.partition, err)
		return
	}
	if !dir.renamed {
		delete(a.occupied, dir.partition)
	}
	if stray {
		return
	}
	if err := cl.b.o.FS.Remove(name); err != nil {
		if len(left) > 0 {
			err = fmt.Errorf("%w; it holds entries that Runnel did not write, such as %q", err, left[0])
		}
		a.failed[dir.partition] = kafka.Storage(err)
	}
}

// publishAttempt makes a the deletion's last attempt, and reports the partitions whose state has changed.
func (cl *cleanup) publishAttempt(d *deletion, a *deletionAttempt) {
	var before map[int32]error
	if last := d.last.Swap(a); last != nil {
		before = last.failed
	}
	for _, n := range slices.Sorted(maps.Keys(a.failed)) {
		if before[n] != nil {
			continue
		}
		tp, err := d.topicPartition(n), a.failed[n]
		cl.b.o.Logger.Warn("cannot remove the directory of a deleted partition yet", "partition", tp, "error", err)
		if cl.b.o.Events.PartitionState != nil {
			cl.b.o.Events.PartitionState(tp, kafka.PartitionDeleting, err)
		}
	}
	deleting := cl.b.Catalog.FailedDeletions()
	for _, n := range slices.Sorted(maps.Keys(before)) {
		if tp := d.topicPartition(n); deleting[tp] == nil {
			cl.reportDeleted(tp)
		}
	}
}

// reportDeleted reports that a partition has left the state PartitionDeleting. The event is left out if it would hide the state of a
// new partition with the same name.
func (cl *cleanup) reportDeleted(tp kafka.TopicPartition) {
	cl.b.o.Logger.Info("partition deletion finished", "partition", tp)
	if p, err := cl.b.Catalog.Partition(tp); err == nil {
		p.health.Lock()
		defer p.health.Unlock()
		if p.state.Load() != int32(kafka.PartitionOK) {
			return
		}
	}
	if cl.b.o.Events.PartitionState != nil {
		cl.b.o.Events.PartitionState(tp, kafka.PartitionOK, nil)
	}
}
