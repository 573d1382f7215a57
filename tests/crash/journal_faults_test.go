package crash

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// What the tests of failing operations count.
const (
	tallyJournalFailed = "journal failed"
	tallyAllFailed     = "journal, segment and store failed"
	tallyOpenFailed    = "failures in Open"
	tallyLeftBehind    = "partitions not written back"
)

// A journal whose operations fail, once or for ever, fails no call and loses no record. (J5, J1)
func TestJournalFailsAlone(t *testing.T) {
	covered := func(t *journalTally) bool { return t.has(tallyJournalFailed) }
	t.Log(runJournalCampaign(t, kit.Rounds(1, 20), covered, (*journalRun).playJournalFault))
}

// Operations of the journal, of segments and of the store fail, alone and together, also in Open and Close. All that
// was acknowledged survives a crash during the failure, and one after the engine has recovered and written more.
// (J2, J4, J6, F4)
func TestJournalSurvivesFailingOperations(t *testing.T) {
	cases := kit.Size([]string{tallyOpenFailed}, []string{tallyOpenFailed, tallyAllFailed, tallyRecords})
	covered := func(t *journalTally) bool { return t.has(cases...) }
	t.Log(runJournalCampaign(t, kit.Rounds(1, 45), covered, (*journalRun).playFaults))
}

// A partition that cannot be written back in Open keeps its records in the journal, while the others go on. They
// survive a second crash, and the partition gets them when its disk works again. (J3, J4, J6)
func TestJournalKeepsWhatIsNotWrittenBack(t *testing.T) {
	covered := func(t *journalTally) bool { return t.has(tallyLeftBehind) }
	t.Log(runJournalCampaign(t, kit.Rounds(1, 10), covered, (*journalRun).playLeftBehind))
}

// journalFaultRate is the share of operations that are followed by an image while the disk fails.
const journalFaultRate = 0.01

// drawFault returns a fault that starts within the next operations on paths that contain path.
func (x *journalRun) drawFault(path string, within int) *fault {
	return &fault{
		Path: path, At: between(x.r, 1, within),
		Mode: []faultMode{faultOnce, faultEver, faultKind, faultTorn}[x.r.IntN(4)],
		Err:  []syscall.Errno{syscall.EIO, syscall.ENOSPC}[x.r.IntN(2)],
	}
}

// drawFaults returns a fault of the whole disk, or one each for some of journal, segments and store.
func (x *journalRun) drawFaults() []*fault {
	each := []*fault{x.drawFault(journalPrefix, 20), x.drawFault("/topics/", 100), x.drawFault("/meta/", 30)}
	switch n := x.r.IntN(6); n {
	case 0, 1, 2:
		return slices.Delete(each, n, n+1)
	case 3:
		return []*fault{x.drawFault("", 300)}
	default:
		return each
	}
}

// hits returns how many of the faults have made an operation fail.
func (x *journalRun) hits() (n int) {
	for _, f := range x.faults {
		if f.hit() {
			n++
		}
	}
	return n
}

// describe adds the faults to an error.
func (x *journalRun) describe(err error) error {
	if err == nil {
		return nil
	}
	return failureAt(fmt.Sprint("faults ", x.faults), x.seed, err)
}

// allowFailures prepares the model and the events for partitions that fail.
func (x *journalRun) allowFailures() {
	x.failing = true
	x.update(func(w *journalModel) { w.Lossy = true })
}

// unexplained returns those of errs that the faults do not explain.
func (x *journalRun) unexplained(errs ...error) error {
	return errors.Join(slices.DeleteFunc(errs, func(err error) bool {
		caused := slices.ContainsFunc(x.faults, func(f *fault) bool { return f.caused(err) })
		// A commit is out of range if its partition has lost the record. A queue waits through failures.
		return x.hits() > 0 && (caused || isStorageError(err) || isAny(err, stream.ErrTxnAborted,
			stream.ErrConcurrentTransactions, stream.ErrOffsetOutOfRange, context.DeadlineExceeded))
	})...)
}

// failingRound is round on a disk that may fail. It reports whether all calls have succeeded.
func (x *journalRun) failingRound(pause time.Duration) (succeeded bool, _ error) {
	x.setStep("calls")
	errs := x.call(2)
	succeeded = len(errs) == 0
	if err := x.unexplained(errs...); err != nil {
		return false, fmt.Errorf("F4: unexpected error: %w", err)
	}
	x.setStep("background")
	time.Sleep(pause)
	return succeeded, x.checkPending()
}

// failingRounds runs n rounds, with pauses in which failed partitions may or may not be reopened.
func (x *journalRun) failingRounds(n int) error {
	for range n {
		pause := time.Duration(x.r.IntN(400)) * time.Millisecond
		if chance(x.r, 0.15) {
			pause = journalRest
		}
		if _, err := x.failingRound(pause); err != nil {
			return err
		}
	}
	return nil
}

// heal ends the faults, and calls until all calls succeed again. (F4)
func (x *journalRun) heal() error {
	for _, f := range x.faults {
		f.disable()
	}
	x.inject(x.faults...) // syncs go on yielding
	for pause := 200 * time.Millisecond; pause < faultPatience; pause *= 3 {
		succeeded, err := x.failingRound(pause)
		if succeeded || err != nil {
			return err
		}
	}
	return fmt.Errorf("F4: the disk works again, and calls fail: %w", errors.Join(x.call(2)...))
}

// checkNow checks what a power cut and a kill would leave now.
func (x *journalRun) checkNow() error {
	var ims []*image
	for _, keep := range []float64{0, drawKeep(x.r)} {
		ims = append(ims, newEngineImage(x.disk, x.model, x.shape, keep, x.r, 0, "between calls"))
	}
	return x.checkImages(ims...)
}

// playJournalFault makes only the journal fail, so that every call must succeed.
func (x *journalRun) playJournalFault() (err error) {
	defer func() { err = x.describe(err) }()
	if err := x.create(); err != nil {
		return err
	}
	x.inject(x.drawFault(journalPrefix, []int{8, 60}[x.r.IntN(2)]))
	x.setRate(journalFaultRate)
	for i := range 3 {
		if i == 2 {
			time.Sleep(journalRest)
		}
		if err := x.round(); err != nil {
			return fmt.Errorf("J5: %w", err)
		}
	}
	x.model().tally.add(tallyJournalFailed, int64(x.hits()))
	return x.checkNow()
}

// playFaults runs two engines under faults. The second meets them while it writes the journal back.
func (x *journalRun) playFaults() (err error) {
	defer func() { err = x.describe(err) }()
	x.allowFailures()
	tally := x.model().tally
	if err := errors.Join(x.create(), x.round()); err != nil {
		return err
	}
	x.inject(x.drawFaults()...)
	x.setRate(journalFaultRate)
	if err := errors.Join(x.failingRounds(2), x.checkNow()); err != nil {
		return err
	}
	if x.hits() == 3 {
		tally.add(tallyAllFailed, 1)
	}
	if chance(x.r, 0.7) {
		if err := errors.Join(x.heal(), x.checkNow()); err != nil {
			return err
		}
	}
	if chance(x.r, 0.3) {
		if err := errors.Join(x.unexplained(x.closeEngine()), x.ev.err()); err != nil {
			return err
		}
	}
	if err := x.crashFailing(drawKeep(x.r)); err != nil {
		return err
	}

	x.faults = []*fault{x.drawFault("", 150)}
	err = x.start()
	tally.add(tallyOpenFailed, int64(x.hits()))
	if err != nil {
		if err := errors.Join(x.unexplained(err), x.checkNow()); err != nil {
			return err
		}
		x.faults[0].disable()
		if err := x.start(); err != nil {
			return err
		}
	}
	return errors.Join(x.failingRounds(1), x.checkNow(), x.heal(), x.checkNow())
}

// crashFailing is crash for an engine whose Close, on the disk that is left behind, may fail.
func (x *journalRun) crashFailing(keep float64) error {
	x.setRate(0)
	im := newEngineImage(x.disk, x.model, x.shape, keep, x.r, 0, "")
	if err := errors.Join(x.unexplained(x.closeEngine()), x.checkPending()); err != nil {
		return err
	}
	x.continueOn(im)
	return nil
}

// playLeftBehind cuts the power, and opens the engine twice while one partition's directory fails.
func (x *journalRun) playLeftBehind() (err error) {
	defer func() { err = x.describe(err) }()
	ctx := context.Background()
	x.allowFailures()
	tps := partsOf(journalMany, journalManyParts)
	broken, others := tps[len(tps)-1], tps[:len(tps)-1]
	produce := func(tps []stream.TopicPartition) error {
		return x.callers[0].do(func(c *journalCaller, _ context.Context) error {
			_, _, err := c.sendAll(ctx, c.plain, tps, stream.AcksSynced, -1)
			return err
		})
	}
	if err := errors.Join(x.create(), x.round(), produce(tps)); err != nil {
		return err
	}
	for range 2 {
		if err := x.crashFailing([]float64{0, keepRandom}[x.r.IntN(2)]); err != nil {
			return err
		}
		f := x.drawFault(dirOf(broken)+"/", 3)
		f.Mode = []faultMode{faultEver, faultKind}[x.r.IntN(2)]
		x.faults = []*fault{f}
		x.setRate(journalFaultRate)
		if err := x.start(); err != nil {
			return err
		}
		text, err := readWhole(x.disk, engineDir+"/"+kindRunnel)
		if err == nil && namesJournal(text) && f.hit() {
			x.model().tally.add(tallyLeftBehind, 1)
		}
		for range 5 { // more than a small journal holds
			if err := produce(others); err != nil {
				return fmt.Errorf("F3: the other partitions: %w", err)
			}
		}
		if err := errors.Join(err, x.failingRounds(1), x.checkNow()); err != nil {
			return err
		}
	}
	return errors.Join(x.heal(), produce(tps), x.checkNow())
}
