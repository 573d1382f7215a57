package history

import (
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// ForgetExpired removes the oldest finished jobs, if their time is over.
func ForgetExpired(p *ledger.Partition) (worked bool, err error) {
	q := p.Queue
	oldest, ok, err := oldestOf(p)
	if !ok || q.IsKept(oldest, q.Settings.KeepFinished) || q.IsReadOnly {
		return false, err
	}
	_, err = forgetOldest(p)
	return err == nil, err
}

// ForgetTimeline removes the oldest timeline, once the history has no job left that had ended when the timeline was stored. The timeline
// of a job that was never in the history stays for KeepFinished, as long as there is room.
func ForgetTimeline(p *ledger.Partition) (worked bool, err error) {
	if p.Queue.IsHistoryPending() {
		return false, nil
	}
	stored, ok, err := p.Table.OldestTimeline()
	if !ok || p.Queue.IsReadOnly {
		return false, err
	}
	if oldest, hasAny, err := p.Table.OldestInHistory(); (hasAny && oldest <= stored.Time) || err != nil {
		return false, err
	}
	if q := p.Queue; q.IsKept(stored.Time, q.Settings.KeepFinished) && q.Space() == ledger.SpaceAmple {
		if _, isUnlisted, err := p.Table.UnlistedID(stored.Of); isUnlisted || err != nil {
			return false, err
		}
	}
	p.Table.ForgetTimeline(stored)
	p.Queue.Spend(ledger.JobCost)
	p.MarkUnsaved()
	return true, nil
}

// oldestOf returns when the oldest job of the history ended. ok is false if no job can be removed now, because the history is empty or
// has not arrived.
func oldestOf(p *ledger.Partition) (ended int64, ok bool, err error) {
	if p.Queue.IsHistoryPending() {
		return 0, false, nil
	}
	return p.Table.OldestInHistory()
}

func forgetOldest(p *ledger.Partition) (jobtable.Forgotten, error) {
	gone, err := p.Table.ForgetOldest()
	p.Queue.Spend(gone.Keys * ledger.JobCost)
	p.MarkUnsaved()
	return gone, err
}

// NextExpiry returns when ForgetExpired or ForgetTimeline is next worth a commit, by Clock.Elapsed. No reader sees the delay.
func NextExpiry(p *ledger.Partition) int64 {
	oldest, ok, _ := oldestOf(p)
	if !ok && !p.Queue.IsHistoryPending() {
		var stored jobtable.Timer
		stored, ok, _ = p.Table.OldestTimeline()
		oldest = stored.Time
	}
	if !ok {
		return ledger.Never
	}
	keep := p.Queue.Settings.KeepFinished
	slack := min(max(keep/100, ledger.ForgetSlack), time.Minute)
	return p.Queue.KeptUntil(oldest, kafka.SaturatingAdd(keep, slack))
}
