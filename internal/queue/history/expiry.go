package history

import (
	"time"

	"github.com/runnelmq/runnel/internal/jobtable"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue/ledger"
)

// ForgetExpired removes the oldest finished jobs, if their time is over.
func ForgetExpired(p *ledger.Partition) (worked bool, err error) {
	q := p.Queue
	oldest, ok, err := p.Table.OldestInHistory()
	if !ok || q.IsKept(oldest, q.Settings.KeepFinished) || q.IsReadOnly {
		return false, err
	}
	_, err = forgetOldest(p)
	return err == nil, err
}

func forgetOldest(p *ledger.Partition) (jobtable.Forgotten, error) {
	gone, err := p.Table.ForgetOldest()
	p.Queue.Spend(gone.Keys * ledger.JobCost)
	p.MarkUnsaved()
	return gone, err
}

// NextExpiry returns when ForgetExpired is next worth a commit, by Clock.Elapsed. No reader sees the delay.
func NextExpiry(p *ledger.Partition) int64 {
	oldest, ok, _ := p.Table.OldestInHistory()
	if !ok {
		return ledger.Never
	}
	keep := p.Queue.Settings.KeepFinished
	slack := min(max(keep/100, ledger.ForgetSlack), time.Minute)
	return p.Queue.KeptUntil(oldest, kafka.SaturatingAdd(keep, slack))
}
