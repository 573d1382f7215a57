package client

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
)

// Skip is the jump of a consumer whose position has fallen behind the log start.
type Skip struct {
	Group string
	kafka.TopicPartition
	From, LogStart, To int64
	// IsSought says that the application has set the position, and nothing has been read there.
	IsSought bool
}

// Removed is the number of the skipped offsets that are no longer in the log.
func (s Skip) Removed() int64 { return s.LogStart - s.From }

// skipMemory is how long Explain keeps reporting a skip.
const skipMemory = 24 * time.Hour

// Notices holds what a client's consumers have done that their program may not expect, for its metrics and for Admin.Explain. The zero
// value is empty. Its lock is a leaf.
type Notices struct {
	mu        sync.Mutex
	skipped   map[string]int64 // by group
	lastSkips map[groupPartition]pastSkip
	slow      map[string]map[string]string // by group and transactional id: why Process takes fewer records
}

type groupPartition struct {
	group string
	tp    kafka.TopicPartition
}

type pastSkip struct {
	Skip
	at time.Time
}

// ReportSkip logs and counts a skip, and calls event unless event is nil. It ignores a skip that has missed nothing, such as a
// Seek to 0 that has ended at the oldest record.
func (n *Notices) ReportSkip(s Skip, logger *slog.Logger, event func(string, kafka.TopicPartition, int64, int64, int64)) {
	if s.Removed() <= 0 || (s.IsSought && s.To <= s.LogStart) {
		return
	}
	n.count(s.Group, s.To-s.From)
	n.mu.Lock()
	if n.lastSkips == nil {
		n.lastSkips = map[groupPartition]pastSkip{}
	}
	n.lastSkips[groupPartition{s.Group, s.TopicPartition}] = pastSkip{s, time.Now()}
	n.mu.Unlock()

	message := "skipping records that retention or DeleteRecords has removed before they were read"
	if s.To > s.LogStart {
		message += ", and by ResetLatest all later ones too; the default Reset would continue at the oldest record"
	}
	logger.Warn(message, "group", kafka.Printable(s.Group), "partition", s.TopicPartition, "from", s.From, "to", s.To,
		"skipped", s.To-s.From, "removed", s.Removed())
	if event != nil {
		event(s.Group, s.TopicPartition, s.From, s.To, s.Removed())
	}
}

func (n *Notices) count(group string, skipped int64) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.skipped == nil {
		n.skipped = map[string]int64{}
	}
	n.skipped[group] += skipped
}

// Skipped returns the numbers of skipped offsets by group, or nil if there are none.
func (n *Notices) Skipped() map[string]int64 {
	n.mu.Lock()
	defer n.mu.Unlock()
	return maps.Clone(n.skipped)
}

// setSlow records, for Explain, why a call of Process takes fewer records than it may. An empty reason removes the entry.
func (n *Notices) setSlow(group, transactionalID, reason string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if reason == "" {
		delete(n.slow[group], transactionalID)
		if len(n.slow[group]) == 0 {
			delete(n.slow, group)
		}
		return
	}
	if n.slow == nil {
		n.slow = map[string]map[string]string{}
	}
	if n.slow[group] == nil {
		n.slow[group] = map[string]string{}
	}
	n.slow[group][transactionalID] = reason
}

// Explain returns the clauses about a partition of a group, each after a semicolon, or "".
func (n *Notices) Explain(group string, tp kafka.TopicPartition) (text string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if s, ok := n.lastSkips[groupPartition{group, tp}]; ok && time.Since(s.at) < skipMemory {
		text = fmt.Sprintf("; it skipped %d offsets from %d on %v ago, because %d of them had been removed unread",
			s.To-s.From, s.From, time.Since(s.at).Round(time.Millisecond), s.Removed())
		if s.To > s.LogStart {
			text += " and Reset is ResetLatest"
		}
	}
	for _, id := range slices.Sorted(maps.Keys(n.slow[group])) {
		text += fmt.Sprintf("; Process %s %s", id, n.slow[group][id])
	}
	return text
}

// ExplainRemoved returns the clause about a committed offset that lies before the log start, or "".
func ExplainRemoved(committed, logStart int64, isProcessor bool) string {
	if committed >= logStart {
		return ""
	}
	if isProcessor {
		return fmt.Sprintf("; %d offsets from the committed one on have been removed, so the processor refuses to run until the offset "+
			"is moved past them", logStart-committed)
	}
	return fmt.Sprintf("; %d offsets from the committed one on have been removed, so a consumer that starts there follows its Reset, "+
		"and by default continues at the oldest record", logStart-committed)
}

// StartAtEnd describes a group that has no offset in a partition, and therefore starts after the existing records.
type StartAtEnd struct {
	Group string
	kafka.TopicPartition
	From, To int64 // the log start, and the position
	// MayHaveRun says that the records may have come since an earlier run of the group, which has committed nothing here.
	MayHaveRun bool
	// IsInDoubt says that the partition may have been created, under a subscription of the group, while the group was down.
	IsInDoubt bool
}

// ReportStartAtEnd logs a start that skips records. A new group is meant to skip them, so they are counted only if IsInDoubt is set.
func (n *Notices) ReportStartAtEnd(s StartAtEnd, logger *slog.Logger) {
	skipped := s.To - s.From
	if skipped <= 0 {
		return
	}
	level := slog.LevelInfo
	if s.MayHaveRun || s.IsInDoubt {
		level = slog.LevelWarn
	}
	message := "skipping the records so far, because the group has no committed offset here and its Reset starts at the end"
	if s.IsInDoubt {
		n.count(s.Group, skipped)
		message += "; whether the partition is newer than the group's subscription is unknown"
	}
	logger.Log(context.Background(), level, message, "group", kafka.Printable(s.Group), "partition", s.TopicPartition, "skipped", skipped,
		"from", s.From, "to", s.To)
}
