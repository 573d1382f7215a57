package broker

import (
	"errors"
	"time"

	"github.com/runnelmq/runnel/group"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
)

// offsetsLook is the time between two looks for offsets that are too old (offsets.retention.check.interval.ms).
const offsetsLook = 10 * time.Minute

// expireOffsets removes committed offsets that are older than OffsetRetention: of a group without members, counted from
// when it lost its last one, or from the commit if it never had any; of a group that has members, those in topics that
// none of them subscribes to, counted from the commit. A group without members and offsets is gone itself. It reports
// whether there will be something to do later.
func (c *cleaner) expireOffsets() bool {
	if c.b.o.OffsetRetention <= 0 {
		return false
	}
	if now := time.Now(); c.offsets.IsZero() || now.Sub(c.offsets) >= offsetsLook {
		c.offsets = now
		if err := c.b.expireOffsets(c.b.clock.millis() - c.b.o.OffsetRetention.Milliseconds()); err != nil &&
			!errors.Is(err, kafka.ErrClosed) {
			c.b.o.Logger.Warn("cannot expire committed offsets", "error", err)
		}
	}
	return true
}

// expireOffsets removes what is older than before, in ms.
func (b *Broker) expireOffsets(before int64) error {
	if err := b.enterToChange(); err != nil {
		return err
	}
	defer b.leave()
	old := map[string][]oldOffset{}
	kept := map[string]int{}
	err := b.meta.Offsets(func(id meta.PartitionID, g string, o meta.Offset) error {
		kept[g]++
		if o.Time < before {
			old[g] = append(old[g], oldOffset{id, b.topicByID(id.Topic)})
		}
		return nil
	})
	if err != nil {
		return err
	}
	groups, err := b.meta.Groups()
	if err != nil {
		return err
	}
	for name := range groups {
		if kept[name] == 0 {
			old[name] = nil // it has a past and nothing else
		}
	}
	for name, offsets := range old {
		if _, ok := groups[name]; !ok && b.meta.GroupLost(name) {
			continue // it may have had members a moment ago
		}
		err := b.groups.Hold(name, func(d group.Description) (removed bool, err error) {
			return b.expireGroup(d, offsets, kept[name], before)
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
	topic *Topic // nil: it is gone
}

// expireGroup removes offsets of a group, which had so many in all, that were too old a moment ago, unless they are
// still needed.
func (b *Broker) expireGroup(d group.Description, old []oldOffset, all int, before int64) (removed bool, err error) {
	subscribed := map[string]bool{}
	if len(d.Members) > 0 {
		if d.ProtocolType != group.ConsumerProtocol || d.State != group.Stable {
			return false, nil
		}
		subscribed = subscribedTopics(d)
	} else if d.EmptySince >= before {
		return false, nil
	}
	batch := b.meta.NewBatch()
	n := 0
	for _, o := range old {
		if o.topic != nil && subscribed[o.topic.Name()] {
			continue
		}
		now, ok, err := b.meta.Offset(o.id, d.Group)
		if err != nil {
			return false, err
		}
		if ok && now.Time < before { // else it has been committed since
			batch.DeleteOffset(o.id, d.Group)
			n++
		}
	}
	if removed = n == all && len(d.Members) == 0 && len(b.lostOffsets(d.Group)) == 0; removed {
		batch.DeleteGroup(d.Group)
	}
	return removed, batch.Commit(true)
}
