package keys

import (
	"github.com/runnelmq/runnel/internal/queue/ledger"
	"github.com/runnelmq/runnel/internal/queue/rules"
	"github.com/runnelmq/runnel/internal/storage/jobtable"
)

// With a rate, the first start of a key opens a window, in which only a burst of its jobs may start; see rules.Rate. Once the burst has
// started, the key gets no slot, and a job that has a slot gives it back when its turn comes. At the end of the window, the next burst
// gets slots. So all but a few jobs of a key are held, where they do not delay other jobs. Windows are stored, and so survive a restart.

func rateOf(q *ledger.Queue) rules.Rate { return rules.Rate(q.Settings.RatePerKey) }

// timeLeft returns the ms until the end of a window, or 0 if the window is over. A window also counts as over if it has more time left
// than a new window has, since the clock must have been set back or the rate raised.
func timeLeft(q *ledger.Queue, end int64) int64 {
	if left := end - max(q.Now.Wall, 0); left > 0 && left <= rateOf(q).Window() {
		return left
	}
	return 0
}

// RateWait returns for how many ms no job of a key may start.
func RateWait(p *ledger.Partition, key int64) (int64, error) {
	rate := rateOf(p.Queue)
	if rate <= 0 || key == 0 {
		return 0, nil
	}
	window, err := p.Table.Window(key)
	if window.Starts < int64(rate.Burst()) {
		return 0, err
	}
	return timeLeft(p.Queue, window.End), nil
}

// CountStart counts the start of a job in its key's window, and opens a new window if the last one is over.
func CountStart(p *ledger.Partition, key int64) error {
	q := p.Queue
	if rateOf(q) <= 0 || key == 0 {
		return nil
	}
	window, err := p.Table.Window(key)
	if err != nil {
		return err
	}
	if timeLeft(q, window.End) == 0 {
		if window.Starts > 0 {
			p.Table.RemoveWindow(jobtable.Timer{Time: window.End, Of: key})
		}
		window = jobtable.Window{End: max(q.Now.Wall, 0) + rateOf(q).Window()}
		p.NeedsMaintenance() // for its timer
	}
	window.Starts++
	p.Table.SetWindow(key, window)
	p.MarkUnsaved()
	return nil
}

// EndWindow removes the first window if it is over, and gives slots to the next burst of its key.
func EndWindow(p *ledger.Partition) (worked bool, err error) {
	q := p.Queue
	first, ok, err := p.Table.FirstWindow()
	if !ok || timeLeft(q, first.Time) > 0 {
		return false, err
	}
	for range rateOf(q).Burst() {
		if isGiven, err := giveSlot(p, first.Of, 0); err != nil {
			return false, err
		} else if !isGiven {
			break
		}
	}
	p.Table.RemoveWindow(first)
	p.MarkUnsaved()
	q.Spend(ledger.JobCost)
	return true, nil
}

// NextWindowEnd returns when EndWindow has something to do, by Clock.Elapsed.
func NextWindowEnd(p *ledger.Partition) int64 {
	if first, ok, _ := p.Table.FirstWindow(); ok {
		return p.Queue.ElapsedAt(first.Time)
	}
	return ledger.Never
}
