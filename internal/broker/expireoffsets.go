package broker

import (
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/runnelmq/runnel/group"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

// expiryInterval is the time between two expiry checks of offsets (offsets.retention.check.interval.ms), and of
// transactional ids.
const expiryInterval = 10 * time.Minute

// expireOffsets removes committed offsets older than OffsetRetention, and reports whether a later round is needed.
//
// In an empty group, age counts from when the last member left, or from the commit if it never had members. In a group
// with members, only offsets of unsubscribed topics expire, and age counts from the commit. A group with neither
// members nor offsets is removed. A consumer that assigns its partitions itself counts as a member of all topics; see Offsets.Hold.
func (c *cleaner) expireOffsets() bool {
	if c.b.o.OffsetRetention <= 0 {
		return false
	}
	if now := time.Now(); c.offsetsChecked.IsZero() || now.Sub(c.offsetsChecked) >= expiryInterval {
		c.offsetsChecked = now
		if err := c.b.GroupAdmin.expireOffsetsBefore(c.b.clock.millis() - c.b.o.OffsetRetention.Milliseconds()); err != nil &&
			!errors.Is(err, kafka.ErrClosed) {
			c.b.o.Logger.Warn("cannot expire committed offsets", "error", err)
		}
	}
	return true
}

// expireOffsetsBefore expires the offsets that are older than before, in ms.
func (ga *GroupAdmin) expireOffsetsBefore(before int64) error {
	if err := ga.b.beginWriteCall(); err != nil {
		return err
	}
	defer ga.b.endCall()
	old := map[string][]oldOffset{}
	kept := map[string]int{}
	err := ga.b.meta.Offsets(func(id meta.PartitionID, g string, o meta.Offset) error {
		kept[g]++
		if o.Time < before {
			old[g] = append(old[g], oldOffset{id, ga.b.Catalog.TopicByID(id.Topic)})
		}
		return nil
	})
	if err != nil {
		return err
	}
	groups, err := ga.b.meta.Groups()
	if err != nil {
		return err
	}
	for name := range groups {
		if kept[name] == 0 {
			old[name] = nil // the group has stored state but no offsets
		}
	}
	for _, name := range ga.b.Offsets.heldGroups() {
		if kept[name] > 0 {
			if err := ga.noteUse(name); err != nil {
				return err
			}
		}
	}
	for name, offsets := range old {
		if _, ok := groups[name]; !ok && ga.b.meta.GroupLost(name) {
			continue // it may have had members a moment ago
		}
		err := ga.b.groups.WithLock(name, func(d group.Description) (removed bool, err error) {
			return ga.expireGroup(d, offsets, kept[name], before)
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// oldOffset is an offset that was committed too long ago.
type oldOffset struct {
	id    meta.PartitionID
	topic *Topic // nil if deleted
}

// expireGroup removes those offsets in old that are still expired and unused. all is the group's number of offsets.
func (ga *GroupAdmin) expireGroup(d group.Description, old []oldOffset, all int, before int64) (removed bool, err error) {
	subscribed := map[string]bool{}
	if len(d.Members) > 0 {
		if d.ProtocolType != group.ConsumerProtocol || d.State != group.Stable {
			return false, nil
		}
		subscribed = subscribedTopics(d)
	} else if d.EmptySince >= before {
		return false, nil
	}
	batch := ga.b.meta.NewBatch()
	n := 0
	var topics []*Topic
	for _, o := range old {
		if o.topic != nil && subscribed[o.topic.Name()] {
			continue
		}
		now, ok, err := ga.b.meta.Offset(o.id, d.Group)
		if err != nil {
			return false, err
		}
		if ok && now.Time < before { // else it has been committed since
			batch.DeleteOffset(o.id, d.Group)
			n++
			if o.topic != nil {
				topics = append(topics, o.topic)
			}
		}
	}
	if err := ga.b.Subscriptions.forget(d.Group, topics); err != nil {
		return false, err
	}
	if removed = n == all && len(d.Members) == 0 && len(ga.lostOffsets(d.Group)) == 0; removed {
		batch.DeleteGroup(d.Group)
	}
	if err := batch.Commit(true); err != nil {
		return removed, err
	}
	if n > 0 {
		ga.b.o.Logger.Warn("committed offsets have expired, so the group will start there by its reset policy", "group", d.Group,
			"partitions", n, "retention", ga.b.o.OffsetRetention)
	}
	return removed, nil
}

// renewalsPerRetention is the most times that noteUse writes to the store within one OffsetRetention.
const renewalsPerRetention = 20

// noteUse restarts the expiry time of an empty group's offsets. It stores the time, because the first expiry check after a restart runs
// before any consumer has started.
func (ga *GroupAdmin) noteUse(name string) error {
	now := ga.b.clock.millis()
	return ga.b.groups.WithLock(name, func(d group.Description) (removed bool, _ error) {
		isRecent := now-d.EmptySince < ga.b.o.OffsetRetention.Milliseconds()/renewalsPerRetention
		if len(d.Members) > 0 || isRecent || ga.b.meta.GroupLost(name) {
			return false, nil
		}
		stored, _, err := ga.b.meta.Group(name)
		if err != nil {
			return false, err
		}
		stored.EmptySince = now
		batch := ga.b.meta.NewBatch()
		if err := batch.SetGroup(name, stored); err != nil {
			return false, err
		}
		return false, batch.Commit(true)
	})
}

// offsetHolds counts the calls of Offsets.Hold that have not been released, by group. Its lock is a leaf.
type offsetHolds struct {
	sync.Mutex
	byGroup map[string]int
}

// Hold keeps a group's offsets from expiring until release is called. A consumer that is not a member of the group needs this, because
// it commits nothing while its partitions get no records.
func (of *Offsets) Hold(group string) (release func()) {
	of.holds.add(group, 1)
	return func() { of.holds.add(group, -1) }
}

func (h *offsetHolds) add(group string, n int) {
	h.Lock()
	defer h.Unlock()
	if h.byGroup == nil {
		h.byGroup = map[string]int{}
	}
	h.byGroup[group] += n
	if h.byGroup[group] == 0 {
		delete(h.byGroup, group)
	}
}

func (of *Offsets) heldGroups() []string {
	of.holds.Lock()
	defer of.holds.Unlock()
	return slices.Sorted(maps.Keys(of.holds.byGroup))
}
