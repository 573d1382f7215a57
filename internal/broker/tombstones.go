package broker

import (
	"math"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/log"
)

// A group that misses a tombstone keeps the deleted key for ever. So by default compaction waits for the groups, and a group that misses
// a tombstone all the same is named in a warning: at the removal, and when one of the engine's consumers resumes from its offset.

// maxTombstoneWait is how long a tombstone waits for groups. Without a limit, an abandoned group would keep every deleted key.
const maxTombstoneWait = 30 * 24 * time.Hour

// guardTombstones makes a pass look after the groups that have an offset in the partition. With onDemand the pass does not wait for
// them, since it may be erasing the keys.
func (p *Partition) guardTombstones(pass *log.Compaction, cfg *topicConfig, onDemand bool) error {
	if kafka.IsRunnelTopic(p.tp.Topic) { // their readers notice a missed tombstone themselves
		return nil
	}
	pass.RemovesTombstones = p.noteRemovedTombstones
	if _, isGiven := cfg.given["delete.retention.ms"]; isGiven || onDemand {
		return nil
	}
	pass.Unread, pass.UnreadRetention = math.MaxInt64, maxTombstoneWait
	return p.b.meta.OffsetsIn(p.id, func(_ string, o meta.Offset) error {
		pass.Unread = min(pass.Unread, o.Offset)
		return nil
	})
}

// misses reports whether a group at offset o can be left with a deleted key, once the tombstone at an offset is gone. A group at offset 0
// has no key yet.
func misses(o meta.Offset, tombstone int64) bool { return 0 < o.Offset && o.Offset <= tombstone }

// noteRemovedTombstones tells the groups that have not passed the tombstone at offset last, which compaction is about to remove.
func (p *Partition) noteRemovedTombstones(last int64) error {
	var behind []string
	err := p.b.meta.OffsetsIn(p.id, func(group string, o meta.Offset) error {
		if misses(o, last) {
			behind = append(behind, group)
		}
		return nil
	})
	if err != nil || len(behind) == 0 {
		return err
	}
	earlier, err := p.b.meta.MissedTombstone(p.id)
	if err != nil {
		return err
	}
	missed := meta.MissedTombstone{Offset: max(earlier.Offset, last), Time: p.b.clock.millis()}
	if err := p.b.meta.SetMissedTombstone(p.id, missed); err != nil {
		return asDefiniteFailure(err)
	}
	for _, group := range behind {
		p.warnOfMissedTombstone(group, last)
	}
	return nil
}

// WarnIfTombstoneMissed logs a warning if a group that resumes at its committed offset o has missed a tombstone since that commit.
func (p *Partition) WarnIfTombstoneMissed(group string, o meta.Offset) {
	if !p.t.Compacted() || p.b.beginCall() != nil {
		return
	}
	defer p.b.endCall()
	missed, _ := p.b.meta.MissedTombstone(p.id) // the store reports its own failure
	if misses(o, missed.Offset) && o.Time <= missed.Time {
		p.warnOfMissedTombstone(group, missed.Offset)
	}
}

func (p *Partition) warnOfMissedTombstone(group string, offset int64) {
	p.b.o.Logger.Warn("a group has missed a tombstone that compaction removed, and may keep a deleted key",
		"partition", p.tp, "group", group, "offset", offset,
		"remedy", "clear what the group has built and read the topic from its start, or delete the group")
}
