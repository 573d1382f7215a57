package replica

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

const (
	// pollsPerLease is how often a standby looks for the next increment: each second, by default.
	pollsPerLease = 30
	// outageLeases is for how many takeover delays at most the last writer waits for the object store, before it opens without it.
	outageLeases = 3
	// handoverPoll is the longest time between two looks after it has asked for a handover.
	handoverPoll = 100 * time.Millisecond
	// progressInterval is the time between two logged lines about a download.
	progressInterval = 5 * time.Second
	// rankOfRewind is the rank with which a rewind asks for the copy.
	rankOfRewind = math.MaxInt64
)

// standby is an instance on its way to being the writer.
type standby struct {
	o        *Options
	local    local
	follower *follower
	download *download // nil while the directory has all that the copy has
	isLoaded bool      // the follower has read the chain

	began    time.Time
	heardAt  time.Time // since then the head has not moved, and the object store has answered
	probedAt time.Time // when a write has succeeded during this silence; zero: none has
	hasHeard bool      // the head has moved
	askedIn  int64     // the term whose writer it has asked to hand over
	toldOf   int64     // the term whose writer has been logged

	toldOfOutage bool
	hasStoodBy   bool // it has had all of the copy

	id      string    // in the names of its notes
	note    string    // the name of the last one, or ""
	notedAt time.Time // when it has left that note
	penalty penalty
}

// Acquire makes the directory hold the newest state of the copy, and returns once this instance is its writer. The caller
// then opens the directory with Writer.Recorder, and calls Start or Abandon. The errors are those of stream.OpenContext.
func Acquire(ctx context.Context, o Options) (*Writer, error) {
	s := &standby{o: &o, follower: &follower{client: &client{objects: o.Store}}, began: time.Now(), id: randomID()}
	s.follower.key.logger = o.Logger
	w, err := s.acquire(ctx)
	if s.download != nil {
		s.download.abandon()
	}
	if err != nil {
		RemovePins(o.Dir) // it may hold the objects of a rehearsal
		s.follower.removeNote(context.WithoutCancel(ctx), s.note)
		return nil, fmt.Errorf("remote copy: %w", classify(ctx, err))
	}
	w.ownNote = s.note
	return w, nil
}

func (s *standby) acquire(ctx context.Context) (w *Writer, err error) {
	if s.local, err = inspectDirectory(s.o); err != nil {
		return nil, err
	}
	if s.o.AutoRank {
		if s.o.Rank, err = rankOf(s.o); err != nil {
			return nil, err
		}
	}
	for err := s.connect(ctx); err != nil; err = s.connect(ctx) {
		s.report(err)
		mayDoWithout := isOutage(err) && !s.o.Sync && s.mayBeLastWriter()
		switch {
		case mayDoWithout && s.hasWaitedForTheStore():
			s.o.Logger.Warn("the object store does not answer; opening without it", "error", err)
			w := newWriter(s.o, s.follower.client, s.local)
			w.health.set(storeFault, err)
			return w, nil
		case mayDoWithout || (s.mayPass(err) && s.o.OutlastsOutages):
			s.reportOutage(err)
			chans.Sleep(ctx, s.pollInterval())
		case !s.awaitRepair(ctx, err):
			return nil, err
		}
	}

	answeredAt := time.Now()
	for {
		w, err := s.step(ctx)
		s.report(err)
		switch {
		case w != nil:
			return w, nil
		case err == nil:
			answeredAt = time.Now()
			s.hasStoodBy = true
		case s.follower.isOvertaken(ctx, err):
			s.o.Logger.Warn("starting again from a newer base of the remote copy", "cause", err)
			s.isLoaded = false
		case s.follower.damage != nil && errors.Is(err, kafka.ErrCorrupt): // a broken chain has got a further increment
			s.hasHeard = true
			s.isLoaded = false
		case s.awaitRepair(ctx, err):
			s.isLoaded = false
		case !s.mayPass(err) || (s.hasTimedOut() && time.Since(answeredAt) >= s.o.Lease):
			return nil, err
		default:
			// The writer has not reached the object store either, and must get its whole takeover delay once that is back.
			s.beginSilence()
			s.reportOutage(err)
		}
		chans.Sleep(ctx, s.pollInterval())
	}
}

// mayPass reports whether an error may be transient, and so is worth waiting out. A refusal counts only if the settings have
// worked before, or with OutlastsOutages.
func (s *standby) mayPass(err error) bool {
	return isOutage(err) || (isRefusal(err) && (s.hasStoodBy || s.o.OutlastsOutages))
}

func (s *standby) report(result error) {
	if s.o.Report != nil {
		s.o.Report(result)
	}
}

// hasWaitedForTheStore reports whether the last writer's directory has waited long enough for the object store to open without
// it. A program with a LockTimeout expects other instances, and one of them may be the writer by now. That is unlikely if the
// last run has seen no standby.
func (s *standby) hasWaitedForTheStore() bool {
	isAlone := s.local.lineage.Alone && s.local.isInPlace()
	return isAlone || s.hasTimedOut() || time.Since(s.began) >= outageLeases*s.o.Lease
}

// awaitRepair tells the writer of damage in the copy, and waits for a new base that repairs it. It reports whether such a base
// has come. It waits only while the writer keeps appending increments.
func (s *standby) awaitRepair(ctx context.Context, damage error) bool {
	f := s.follower
	if !errors.Is(damage, kafka.ErrCorrupt) || f.head.Number == 0 || f.head.Incomplete {
		return false
	}
	if last, _ := f.readLastHeader(ctx); last == nil || last.Released {
		return false
	}
	culprit := objectID{Number: f.head.Number + 1}
	if failed, ok := errors.AsType[objectError](damage); ok {
		culprit = failed.id
	}
	if s.leaveNote(ctx, culprit) != nil || s.hasTimedOut() {
		return false
	}

	s.o.Logger.Error("the remote copy has damage; waiting for its writer to repair it", "error", damage)
	last, heardAt := f.head.Number, time.Now()
	for !s.hasTimedOut() && time.Since(heardAt) <= s.o.Lease && chans.Sleep(ctx, s.o.Lease/heartbeatsPerLease) {
		if f.isOvertaken(ctx, damage) {
			return true
		}
		if newest, _ := f.lastListed(ctx, last); newest > 0 { // an outage ends the wait as silence does
			last, heardAt = newest, time.Now()
		}
	}
	return false
}

// reportOutage logs the first error since the head has last moved.
func (s *standby) reportOutage(err error) {
	if !s.toldOfOutage {
		s.toldOfOutage = true
		s.o.Logger.Error("the standby cannot use the object store; will retry", "error", err)
	}
}

// mayBeLastWriter reports whether the directory has written to the copy, and nothing is known of a successor.
func (s *standby) mayBeLastWriter() bool {
	if s.local.lineage.Prepared.Run == "" || s.local.lineage.Replaced {
		return false
	}
	return !s.isLoaded || s.local.descendsFrom(&s.follower.head)
}

// connect reads the chain, and tests the object store.
func (s *standby) connect(ctx context.Context) error {
	if err := s.load(ctx); err != nil {
		return err
	}
	if s.o.MustExist && s.follower.head.Number == 0 && !s.local.hasData() {
		return fmt.Errorf("%w: the store and the directory are both empty, and MustExist is set", kafka.ErrInvalidConfig)
	}
	return s.follower.probeFence(ctx)
}

// load reads the chain from its newest base on. A download starts again.
func (s *standby) load(ctx context.Context) error {
	if s.download != nil {
		s.download.abandon()
		s.download = nil
	}
	s.isLoaded = false
	hadHead := s.follower.head.Number > 0
	canReplace := func(head *header) bool { return s.o.Rewinds || s.local.hasAllOf(head) }
	if err := s.follower.openForWriting(ctx, canReplace); err != nil {
		return err
	}
	if hadHead && s.follower.head.Number == 0 && !s.local.hasData() {
		return fmt.Errorf("%w: the copy that this standby has followed is gone", kafka.ErrCorrupt)
	}
	s.isLoaded = true
	s.beginSilence()
	return s.local.check(&s.follower.head, &s.o.Settings)
}

func (s *standby) beginSilence() {
	s.heardAt = time.Now()
	s.probedAt = time.Time{}
}

func (s *standby) hasTimedOut() bool { return time.Since(s.began) >= s.o.LockTimeout }

func (s *standby) pollInterval() time.Duration {
	interval := min(s.o.Lease/pollsPerLease, time.Second)
	if s.askedIn == s.follower.head.Term {
		return min(interval, handoverPoll)
	}
	return interval
}

// step catches up, and claims the copy if it is free. It returns neither a writer nor an error if it has to wait.
func (s *standby) step(ctx context.Context) (*Writer, error) {
	if err := s.follow(ctx); err != nil {
		return nil, err
	}
	if err := s.updateDirectory(ctx); err != nil {
		return nil, err
	}
	if s.o.Rewinds && !s.follower.head.Released { // a busy writer would always be first to take the name of the claim
		if err := s.ask(ctx, rankOfRewind); err != nil {
			return nil, err
		}
	}
	isFree, err := s.isFree(ctx)
	if err != nil {
		return nil, err
	}
	if isFree {
		return s.takeOver(ctx)
	}
	return nil, s.wait(ctx)
}

func (s *standby) follow(ctx context.Context) error {
	if !s.isLoaded {
		return s.load(ctx)
	}
	return s.noteLife(func() error { return s.follower.poll(ctx) })
}

// noteLife runs read, and notes whether that has moved the head.
func (s *standby) noteLife(read func() error) error {
	before := s.follower.head.Number
	err := read()
	if s.follower.head.Number != before {
		s.hasHeard = true
		s.toldOfOutage = false
		s.beginSilence()
	}
	return err
}

// updateDirectory makes the directory hold all that the head has.
func (s *standby) updateDirectory(ctx context.Context) (err error) {
	head := &s.follower.head
	if err := s.local.check(head, &s.o.Settings); err != nil {
		return err
	}
	if s.local.hasData() && (s.local.lineage.Contains(head.Version) || s.o.Rewinds) {
		return nil
	}
	if s.download == nil {
		d := &download{dir: s.o.Dir, isDirNew: s.o.IsDirNew, from: s.follower, minFree: s.o.MinFree, progress: s.reportProgress()}
		if s.local.hasData() {
			err = s.replaceData(ctx, d)
		} else {
			err = d.resume(ctx)
		}
		if err != nil {
			return err
		}
		s.download = d
	}
	if err := s.download.catchUp(ctx); err != nil {
		return err
	}
	s.download.progress = nil // it only follows from here on
	return nil
}

func (s *standby) reportProgress() func(done, total int64) {
	var loggedAt time.Time
	return func(done, total int64) {
		if time.Since(loggedAt) >= progressInterval || done == total {
			loggedAt = time.Now()
			s.o.Logger.Info("restoring from the remote copy", "dir", s.o.Dir.Path, "done", done, "total", total)
		}
		if s.o.Progress != nil {
			s.o.Progress(done, total)
		}
	}
}

// isFree reports whether the head's writer is known to have ended, or has been silent for its takeover delay.
func (s *standby) isFree(ctx context.Context) (bool, error) {
	head := &s.follower.head
	silence := time.Since(s.heardAt)
	yields, err := s.yieldsToSuccessor(ctx)
	switch {
	case err != nil:
		return false, err
	case s.o.IsWriterKilled || s.o.Rewinds:
		return true, nil
	case yields:
		return silence >= head.takeoverDelay()/heartbeatsPerLease, nil // the standby that has asked goes first
	case s.yieldsToLowerRanks(silence):
		return false, nil
	case head.Number == 0 || head.Released || s.local.isWriterOf(head):
		return true, nil
	case !s.probedAt.IsZero():
		return silence >= head.takeoverDelay() && time.Since(s.probedAt) >= head.takeoverDelay()/2, nil
	case silence < head.takeoverDelay()*2/5:
		return false, nil // a heartbeat is not overdue yet
	}
	// If the object store only serves reads, the silence is not the writer's fault.
	err = s.follower.probeWrites(ctx)
	if err == nil {
		s.probedAt = time.Now()
	}
	return false, err
}

// yieldsToSuccessor reports whether the writer has released the copy for a standby with a better right to it: one of a higher
// rank, or one of a lower rank while this rank's penalty lasts (see mayAsk).
func (s *standby) yieldsToSuccessor(ctx context.Context) (bool, error) {
	successor := s.follower.head.Successor
	if successor == nil || *successor >= s.o.Rank {
		return successor != nil && *successor > s.o.Rank, nil
	}
	mayAsk, err := s.mayAsk(ctx)
	return !mayAsk, err
}

// wait does what a standby has to do while the copy is not free: it asks a writer of lower rank to hand over, or leaves a note.
// It returns kafka.ErrLocked if a writer of at least its own rank is alive after LockTimeout.
func (s *standby) wait(ctx context.Context) error {
	head := &s.follower.head
	if s.toldOf != head.Term {
		s.toldOf = head.Term
		s.o.Logger.Info("standing by until the writer of the remote copy closes or falls silent",
			"term", head.Term, "rank", head.Rank, "lease", head.takeoverDelay())
	}
	if head.Released {
		return nil
	}
	if s.o.Rank <= head.Rank && s.hasTimedOut() {
		if s.hasHeard {
			return fmt.Errorf("%w: another instance is writing to the store; set LockTimeout to be its standby, or a "+
				"higher Rank to take over", kafka.ErrLocked)
		}
		return nil
	}
	if s.o.Rank > head.Rank && !head.Incomplete {
		switch mayAsk, err := s.mayAsk(ctx); {
		case err != nil:
			return err
		case mayAsk:
			return s.ask(ctx, s.o.Rank)
		}
	}
	if time.Since(s.notedAt) < head.takeoverDelay() {
		return nil
	}
	return s.leaveNote(ctx, objectID{})
}

// ask asks the writer to hand over, once in its term.
func (s *standby) ask(ctx context.Context, rank int64) error {
	head := &s.follower.head
	if s.askedIn == head.Term {
		return nil
	}
	// A fresh download can take seconds to sync. That must not fall between the two writers, and must not fail there.
	if s.download != nil {
		if err := s.download.syncFiles(); err != nil {
			return err
		}
	}
	s.o.Logger.Info("asking the writer of the remote copy to hand over", "term", head.Term)
	err := s.follower.create(ctx, shortRetries, handoverName(head.Term), handover{Rank: rank}.encode())
	if err == nil {
		s.askedIn = head.Term
	}
	return err
}

// takeOver claims the copy, and finishes the directory. It returns neither a writer nor an error if another was faster.
func (s *standby) takeOver(ctx context.Context) (*Writer, error) {
	// Polling cannot tell the end of the chain from an increment that is lost or collected.
	previous := s.follower.head
	began := time.Now()
	err := s.noteLife(func() error { return s.checkHead(ctx) })
	if err != nil || s.follower.head.Number != previous.Number {
		return nil, err
	}
	if previous.Incomplete && !s.local.hasData() {
		return nil, errIncomplete
	}

	probation := s.probationLease(time.Since(began))
	if s.o.Rewinds {
		s.adopt(&previous)
	}
	w := newWriter(s.o, s.follower.client, s.local)
	err = w.claim(ctx, s.follower.chain, probation)
	if errors.Is(err, errVoidClaim) {
		s.isLoaded = false
	}
	if err == nil && s.download != nil {
		err = s.finishDownload(w, &previous)
	}
	if err != nil {
		w.Abandon()
		if errors.Is(err, errVoidClaim) || errors.Is(err, errClaimLost) {
			return nil, nil
		}
		return nil, err
	}
	return w, nil
}

// adopt gives a rewind the rank of the copy, and a clock that is not behind the previous writer's clock. So the last time before
// the rewind can be restored.
func (s *standby) adopt(previous *header) {
	s.o.Rank = previous.Rank
	now := s.o.Now
	ahead := max(previous.AsOf+1-now(), 0)
	s.o.Now = func() int64 { return now() + ahead }
}

func (s *standby) checkHead(ctx context.Context) error {
	if sabotage.On(sabotage.RemoteVoidClaim) {
		return nil
	}
	return s.follower.readListed(ctx)
}

var errIncomplete = fmt.Errorf("%w: its first upload was never finished; open the directory that began it, or use an "+
	"empty prefix and Remote.Move", kafka.ErrCorrupt)

// finishDownload completes the directory after the claim. previous is the head before the claim.
func (s *standby) finishDownload(w *Writer, previous *header) (err error) {
	how := meta.Download{
		Outdated:           !previous.Released && previous.Version != meta.Version{},
		Time:               time.UnixMilli(previous.AsOf),
		HasAllAcknowledged: previous.Sync,
	}
	head, m := w.current()
	lineage := meta.Lineage{Chain: head.Chain, Prepared: meta.Version{Run: w.run}, Origin: previous.Version, Place: s.local.place}
	w.downloaded, err = s.download.finish(&head, m, how, lineage)
	return err
}
