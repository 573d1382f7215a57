package remotecopy

import (
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/runnelmq/runnel/bench/internal/harness"
)

// These rows have a process for each instance. A gap is the time from the last acknowledged write of one instance to the
// first of the next.

func takeoverJobs(t *trial) (harness.Sample, error)    { return t.takeover(t.row.Records, t.row.Records) }
func takeoverRecords(t *trial) (harness.Sample, error) { return t.takeover(t.row.Records, 0) }

func (t *trial) instance(dir string, rank int64, jobs int) instance {
	return instance{Dir: t.path(dir), URL: t.url(), Rank: rank, Lease: t.time, ValueSize: t.gen.Size, Jobs: jobs}
}

// startUntil starts an instance, and waits until it has logged some messages.
func (t *trial) startUntil(in instance, messages ...string) (*child, error) {
	c, err := t.start(in)
	if err != nil {
		return nil, err
	}
	return c, c.await(messages...)
}

func between(from, to time.Time) float64 { return float64(to.Sub(from)) }

func gap(from, to *child) float64 { return between(from.last(ticked).Time, to.first(ticked).Time) }

// takeover fills a writer, kills it, and starts it again. That hands over to a newer deploy, which is killed beside a standby.
func (t *trial) takeover(records, jobs int) (harness.Sample, error) {
	t.sent[0] = records
	s := harness.Sample{}
	filling := t.instance(original, 0, jobs)
	filling.Fill = records
	first, err := t.startUntil(filling, stored, ticked)
	if err != nil {
		return nil, err
	}
	first.kill()
	s[harness.FillTime] = between(first.first(opened).Time, first.first(filled).Time)
	s[harness.CatchUpTime] = between(first.first(filled).Time, first.first(stored).Time)
	s[harness.FillMemory] = float64(first.peakMemory.Load())

	restarted, err := t.startUntil(t.instance(original, 0, jobs), stored, ticked)
	if err != nil {
		return nil, err
	}
	s[harness.CrashGap] = gap(first, restarted)
	s[harness.CrashCopyTime] = between(restarted.started, restarted.first(stored).Time)
	s[harness.CrashMemory] = float64(restarted.peakMemory.Load())

	newer, err := t.startUntil(t.instance("newer", 1, jobs), standingBy, stored, ticked)
	if err != nil {
		return nil, err
	}
	if err := errors.Join(restarted.stop(), os.RemoveAll(t.path(original))); err != nil {
		return nil, err
	}
	if last, next := restarted.last(ticked).Offset, newer.first(ticked).Offset; next <= last {
		return nil, fmt.Errorf("the handover has lost the ticks from %d to %d", next, last)
	}
	s[harness.StandbyTime] = between(newer.started, newer.first(standingBy).Time)
	s[harness.StandbyMemory] = float64(newer.peakMemory.Load())
	s[harness.HandoverGap] = gap(restarted, newer)

	standby, err := t.startUntil(t.instance("standby", 1, jobs), standingBy)
	if err != nil {
		return nil, err
	}
	// In the minute after a handover, the lease is shorter. That minute is two of the default leases.
	if err := t.sleep(time.Until(newer.first(ticked).Time.Add(t.time * 5 / 2))); err != nil {
		return nil, err
	}
	newer.kill()
	if err := errors.Join(standby.await(ticked), standby.stop()); err != nil {
		return nil, err
	}
	s[harness.KillGap] = gap(newer, standby)
	return s, t.verifyDirectory(t.path("standby"))
}

// outage stands for a long one by the number of its changes: six hours of 100 jobs a second are -records 2160000.
func outage(t *trial) (harness.Sample, error) {
	t.sent[0] = t.row.Records
	filling := t.instance(original, 0, t.row.Records)
	filling.Fill = t.row.Records
	writer, err := t.startUntil(filling, opened)
	if err != nil {
		return nil, err
	}
	t.meter.isDown.Store(true)
	if err := writer.await(filled); err != nil {
		return nil, err
	}
	t.meter.isDown.Store(false)
	if err := errors.Join(writer.await(stored), writer.stop()); err != nil {
		return nil, err
	}

	s := harness.Sample{
		harness.FillTime:   between(writer.first(opened).Time, writer.first(filled).Time),
		harness.FillMemory: float64(writer.peakMemory.Load()),
	}
	if !t.copied {
		return s, t.verify()
	}
	s[harness.CatchUpTime] = between(writer.first(filled).Time, writer.first(stored).Time)
	successor, err := t.startUntil(t.instance(restored, 0, t.row.Records), filled) // it counts the jobs
	if err != nil {
		return nil, err
	}
	return s, errors.Join(successor.stop(), t.verifyDirectory(t.path(restored)))
}
