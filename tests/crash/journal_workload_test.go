package crash

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// Concurrent callers write to many partitions, commit, run transactions, work a queue and replace a topic, while
// segments roll and are cleaned. All that was acknowledged survives a kill or a power cut after any operation, also
// while the journal is written back. (J1 to J4, J8, J9, A7)
func TestJournalSurvivesEveryCut(t *testing.T) {
	tally := runJournalCampaign(t, kit.Size(1, 5), (*journalTally).coversCuts, func(x *journalRun) error {
		return x.playCuts(1 / float64(kit.OneIn(160, 16)))
	})
	t.Log(tally)
}

// A topic gets no record of a deleted one of the same name, although the journal still has them. (J4)
func TestJournalForgetsDeletedTopics(t *testing.T) {
	covered := func(t *journalTally) bool { return t.has(tallyDeleted) }
	acts := slices.Repeat([]journalAct{(*journalCaller).churn}, 6)
	runJournalCampaign(t, kit.Rounds(1, 2), covered, func(x *journalRun) error { return x.playAlone(acts) })
}

// An attempt, a commit and a transaction make the records that they refer to durable, with no other caller's sync to
// do it for them. (J2)
func TestJournalTakesRecordsWithTheirCommit(t *testing.T) {
	covered := func(t *journalTally) bool { return t.has(tallyRecords, tallyCommits) }
	acts := slices.Repeat([]journalAct{(*journalCaller).work, (*journalCaller).commit, (*journalCaller).transact}, 2)
	runJournalCampaign(t, kit.Rounds(1, 2), covered, func(x *journalRun) error { return x.playAlone(acts) })
}

// runJournalCampaign plays histories in virtual time. What a history reaches depends on its seed and on scheduling, so
// it plays further ones until covered is content.
func runJournalCampaign(
	t *testing.T, histories int, covered func(*journalTally) bool, play func(*journalRun) error,
) *journalTally {
	const mostExtra = 40
	tally := &journalTally{}
	c := Campaign{Seed: kit.Seed(t), Histories: histories, Images: *images, Workload: func(h *history) (err error) {
		synctest.Test(t, func(*testing.T) {
			x := newJournalRun(h, tally)
			err = catchPanic(func() error { return play(x) })
			if x.eng != nil {
				x.setRate(0)
				x.disk.Inject(nil)
				x.eng.Close() // the history is over, and may have ended with a fault
			}
		})
		return err
	}}
	for extra := 0; extra == 0 || !covered(tally); extra++ {
		if extra > mostExtra {
			t.Fatalf("the histories do not exercise the journal: %v", tally)
		}
		s, err := c.Run()
		t.Logf("%+v", s)
		kit.Check(t, err)
		tally.add(tallyRemovals, s.Removals)
		tally.add(tallyPasses, s.Passes)
		c.Seed += uint64(c.Histories)
		c.Histories = 1
	}
	return tally
}

// A journalRun drives an engine with concurrent callers, to play a history or to check an image.
type journalRun struct {
	driver[journalModel, *journalModel]
	callers []*journalCaller
	faults  []*fault // that have been installed since the engine was opened
}

func newJournalRun(h *history, tally *journalTally) *journalRun {
	x := &journalRun{}
	x.history = h
	x.r, x.mu.r = random(h.seed, 71), random(h.seed, 72)
	x.mu.want.tally = tally
	x.disk = newDisk(h.seed)
	x.shape = engineShape{
		// With an hour, nothing but its own growth frees the journal.
		SyncInterval:  []time.Duration{300 * time.Millisecond, time.Hour}[x.r.IntN(2)],
		CleanInterval: 100 * time.Millisecond,
	}
	return x
}

// playCuts plays a history in which nothing fails. rate is the share of operations that are followed by an image.
func (x *journalRun) playCuts(rate float64) error {
	if err := x.create(); err != nil {
		return err
	}
	for _, n := range x.r.Perm(3) {
		x.setRate(rate)
		for range 3 {
			if err := x.round(); err != nil {
				return err
			}
		}
		keep := []float64{0, keepRandom, keepKilled}[n]
		if chance(x.r, 0.3) {
			if err := x.closeCleanly(); err != nil {
				return err
			}
		}
		if err := x.crash(keep); err != nil {
			return err
		}
		x.disk.SetWriteBack([]float64{0, 0, 0.05}[x.r.IntN(3)])
		if err := x.recover(keep != keepKilled); err != nil {
			return err
		}
	}
	return nil
}

// playAlone lets one caller do acts, and checks crashes after each.
func (x *journalRun) playAlone(acts []journalAct) error {
	if err := x.create(); err != nil {
		return err
	}
	for _, act := range acts {
		if err := errors.Join(x.callers[0].do(act), x.checkNow()); err != nil {
			return err
		}
	}
	return nil
}

// create opens an empty disk and creates the topics. EngineWorkload covers crashes in that.
func (x *journalRun) create() error {
	if err := x.start(); err != nil {
		return err
	}
	small := "1024"
	for _, t := range []struct {
		name       string
		partitions int
		config     map[string]string
	}{
		{journalMany, journalManyParts, map[string]string{"segment.bytes": []string{"2048", "131072"}[x.r.IntN(2)]}},
		{journalShort, 1, map[string]string{"segment.bytes": small, "retention.bytes": small}},
		{journalKeyed, 1, map[string]string{
			"segment.bytes": small, "cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0",
		}},
		{journalJobs, 1, map[string]string{"segment.bytes": small}},
	} {
		config := stream.TopicConfig{Partitions: t.partitions, Config: t.config}
		if err := x.eng.Admin().CreateTopic(context.Background(), t.name, config); err != nil {
			return err
		}
	}
	return nil
}

// start opens the engine, with new callers.
func (x *journalRun) start() error {
	x.setStep("open")
	x.callers = nil
	for group := range journalGroups {
		x.callers = append(x.callers, &journalCaller{journalRun: x, r: random(x.r.Uint64(), 0), group: group})
	}
	x.inject(x.faults...)
	return x.openEngine()
}

// inject installs faults on the disk. Syncs also yield, or callers would seldom wait at the same time.
func (x *journalRun) inject(faults ...*fault) {
	x.faults = faults
	for _, f := range faults {
		f.disk = x.disk
	}
	x.disk.Inject(func(op vfs.Op) (err error) {
		if op.Kind == vfs.OpSync {
			runtime.Gosched()
		}
		for _, f := range faults {
			if failed := f.rule(op); failed != nil {
				err = failed
			}
		}
		return err
	})
}

// recover opens the engine after a crash and checks it.
func (x *journalRun) recover(cut bool) error {
	if err := x.start(); err != nil {
		return err
	}
	w := x.model()
	if err := w.verify(context.Background(), x.eng, cut); err != nil {
		return err
	}
	x.update(func(old *journalModel) { *old = w })
	return nil
}

// closeCleanly closes the engine, after which the directory needs no journal. (J9)
func (x *journalRun) closeCleanly() error {
	x.setStep("close")
	if err := x.closeEngine(); err != nil {
		return err
	}
	return checkNoJournal(x.disk, engineDir)
}

// journalRest is longer than the engine postpones the syncs of journalled files, or avoids a journal that has failed.
const journalRest = 11 * time.Second

// round lets all callers act at once, lets time pass, and checks the images.
func (x *journalRun) round() error {
	x.setStep("calls")
	if err := errors.Join(x.call(3)...); err != nil {
		return err
	}
	x.setStep("background")
	time.Sleep(time.Duration(between(x.r, 1, 200)) * time.Millisecond)
	if chance(x.r, 0.15) {
		time.Sleep(journalRest)
	}
	return x.checkPending()
}

// call lets each caller do n acts, and returns their errors.
func (x *journalRun) call(n int) (errs []error) {
	type c = journalCaller
	repertoires := [journalGroups][]journalAct{
		{(*c).transact, (*c).transact, (*c).produceMany},
		{(*c).commit, (*c).transact, (*c).produceOne, (*c).produceCleaned},
		{(*c).work, (*c).commit, (*c).produceOne},
		{(*c).churn, (*c).produceMany, (*c).produceCleaned},
	}
	var mu sync.Mutex
	var wg sync.WaitGroup
	for i, caller := range x.callers {
		wg.Go(func() {
			for range n {
				acts := repertoires[i]
				if err := caller.do(acts[caller.r.IntN(len(acts))]); err != nil {
					mu.Lock()
					errs = append(errs, fmt.Errorf("caller %d: %w", i, err))
					mu.Unlock()
				}
			}
		})
	}
	wg.Wait()
	return errs
}

func (c *journalCaller) do(act journalAct) error {
	ctx := context.Background()
	if err := c.connect(ctx); err != nil {
		return err
	}
	return act(c, ctx)
}

// checkRecovery also takes images while the journal is written back, and after some more calls.
func (w *journalModel) checkRecovery(im *image, inner *[]*image) (err error) {
	x := &journalRun{}
	x.history = &history{stats: &CampaignStats{}} // the campaign does not count this work
	x.disk, x.shape = im.disk, im.Shape
	x.depth = im.Depth + 1
	x.r, x.mu.r = random(im.Seed, 1), random(im.Seed, 2)
	x.mu.want = w.clone()
	if err := w.survey(im); err != nil {
		return err
	}
	if chance(x.r, 0.1) {
		reader := journalReaders[x.r.IntN(len(journalReaders))]
		if err := reader.check(w, im); err != nil {
			return err
		}
	}
	if im.Depth < 2 {
		x.mu.rate = 0.003
	}
	var afterCut *journalModel
	defer func() {
		x.setRate(0)
		err = errors.Join(err, x.closeEngine())
		// Only now are all images there, since one of the engine's goroutines may still have been taking one.
		for _, interrupted := range x.mu.images {
			if afterCut != nil {
				interrupted.Want = afterCut
			}
		}
		*inner = append(*inner, x.mu.images...)
	}()
	if err := x.recover(im.Cut); err != nil {
		return err
	}
	x.setRate(0)
	if im.Cut {
		// Nothing was unsynced, so a recovery that is interrupted must come to the same result. (A7)
		afterCut = new(x.model())
	}
	if im.Depth >= 2 || chance(x.r, 0.7) {
		return nil
	}
	for _, act := range []journalAct{(*journalCaller).work, (*journalCaller).produceMany} {
		if err := x.callers[0].do(act); err != nil {
			return fmt.Errorf("after recovery: %w", err)
		}
	}
	if chance(x.r, 0.3) {
		*inner = append(*inner, newEngineImage(x.disk, x.model, x.shape, drawKeep(x.r), x.r, x.depth, "after recovery"))
	}
	return nil
}
