package replica

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/chans"
	"github.com/runnelmq/runnel/internal/datadir"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/meta"
	"github.com/runnelmq/runnel/internal/sabotage"
)

const (
	// contenders is how many requests race for one name, to test the object store.
	contenders = 4
	// slowProbe is the duration from which that race proves nothing against the object store: this process may have been paused, and
	// the writer may have collected the name between two requests.
	slowProbe = time.Second
	// pollsPerLease is how often a standby looks for the next increment: each second, by default.
	pollsPerLease = 30
	// outageLeases is for how many takeover delays at most the last writer waits for the object store, before it opens without it.
	outageLeases = 3
	// handoverPoll is the longest time between two looks after it has asked for a handover.
	handoverPoll = 100 * time.Millisecond
	// progressInterval is the time between two lines in the log about a download.
	progressInterval = 5 * time.Second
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
	toldOf   int64     // the term whose writer the log has told of

	toldOfOutage bool
}

// Acquire makes the directory hold the newest state of the copy, and returns once this instance is its writer. The caller
// then opens the directory with Writer.Recorder, and calls Start or Abandon. The errors are those of stream.OpenContext.
func Acquire(ctx context.Context, o Options) (*Writer, error) {
	s := &standby{o: &o, follower: &follower{reader: reader{client: &client{objects: o.Store}}}, began: time.Now()}
	w, err := s.acquire(ctx)
	if s.download != nil {
		s.download.abandon()
	}
	if err != nil {
		return nil, fmt.Errorf("remote copy: %w", classify(ctx, err))
	}
	return w, nil
}

func (s *standby) acquire(ctx context.Context) (w *Writer, err error) {
	if s.local, err = inspectDirectory(s.o); err != nil {
		return nil, err
	}
	err = s.connect(ctx)
	for isOutage(err) && !s.o.Sync && s.mayBeLastWriter() {
		// A program with a LockTimeout expects other instances, and one of them may be the writer by now.
		if s.hasTimedOut() || time.Since(s.began) >= outageLeases*s.o.Lease {
			s.o.Logger.Warn("the remote store does not answer; opening without it", "error", err)
			return newWriter(s.o, s.follower.client, s.local), nil
		}
		s.reportOutage(err)
		chans.Sleep(ctx, s.pollInterval())
		err = s.connect(ctx)
	}
	if err != nil {
		return nil, err
	}

	answeredAt := time.Now()
	for {
		w, err := s.step(ctx)
		switch {
		case w != nil:
			return w, nil
		case err == nil:
			answeredAt = time.Now()
		case s.follower.isOvertaken(ctx, err):
			s.o.Logger.Warn("starting again from a newer base of the remote copy", "cause", err)
			s.isLoaded = false
		case !isOutage(err) || s.hasTimedOut() && time.Since(answeredAt) >= s.o.Lease:
			return nil, err
		default:
			// The writer has not reached the object store either, and must get its whole takeover delay once that is back.
			s.beginSilence()
			s.reportOutage(err)
		}
		chans.Sleep(ctx, s.pollInterval())
	}
}

// reportOutage logs the first error since the head has last moved.
func (s *standby) reportOutage(err error) {
	if !s.toldOfOutage {
		s.toldOfOutage = true
		s.o.Logger.Error("the standby cannot use the remote store; will retry", "error", err)
	}
}

// mayBeLastWriter reports whether the directory has written to the copy, and nothing is known of a successor.
func (s *standby) mayBeLastWriter() bool {
	if s.local.lineage.Prepared.Run == "" || s.local.lineage.Replaced {
		return false
	}
	return !s.isLoaded || s.local.isWriterOf(&s.follower.head)
}

// connect reads the chain, and tests the object store.
func (s *standby) connect(ctx context.Context) error {
	if err := s.load(ctx); err != nil {
		return err
	}
	if s.o.MustExist && s.follower.head.Number == 0 && !s.local.hasData() {
		return fmt.Errorf("%w: the store and the directory are both empty, and MustExist is set", kafka.ErrInvalidConfig)
	}
	began := time.Now()
	err := s.follower.probe(ctx, contenders)
	if errors.Is(err, kafka.ErrUnsupported) && time.Since(began) >= slowProbe {
		return s.follower.probe(ctx, contenders)
	}
	return err
}

// load reads the chain from its newest base on. A download starts again.
func (s *standby) load(ctx context.Context) error {
	if s.download != nil {
		s.download.abandon()
		s.download = nil
	}
	s.isLoaded = false
	if err := s.follower.open(ctx); err != nil {
		return err
	}
	s.isLoaded = true
	s.beginSilence()
	return s.local.check(&s.follower.head)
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
func (s *standby) updateDirectory(ctx context.Context) error {
	head := &s.follower.head
	if err := s.local.check(head); err != nil {
		return err
	}
	if s.local.hasData() {
		if s.local.lineage.Contains(head.Version) {
			return nil
		}
		if err := s.vacateDirectory(ctx); err != nil {
			return err
		}
		s.local = local{}
	}
	if s.download != nil {
		return s.download.catchUp(ctx)
	}

	s.download = &download{dir: s.o.Dir, from: s.follower, minFree: s.o.MinFree, progress: s.reportProgress()}
	if err := s.download.start(); err != nil {
		return err
	}
	err := s.download.catchUp(ctx)
	if err == nil {
		s.download.progress = nil // it only follows from here on
	}
	return err
}

// vacateDirectory makes room for a download. It keeps the data unless the copy has gone on from all of it.
func (s *standby) vacateDirectory(ctx context.Context) error {
	isContinued, err := s.isDirectoryContinued(ctx)
	if err != nil {
		return err
	}
	if isContinued && !hasUncopiedParts(s.o.Dir) {
		s.o.Logger.Info("the remote copy has gone on from all that this directory has; replacing its data")
		return s.o.Dir.ReplaceRunnel(datadir.RunnelUnfinished) // the download removes the rest, also after a crash
	}

	aside := s.o.Dir.Join(datadir.Superseded)
	s.o.Logger.Warn("the remote copy has gone on without this directory; moving its data aside", "to", aside)
	if _, err := s.o.Dir.FS.Stat(aside); err == nil {
		s.o.Logger.Warn("removing the data that was moved aside before", "dir", aside)
	}
	return supersede(s.o.Dir)
}

// isDirectoryContinued reports whether the next writer has claimed exactly the state that the directory still has. A
// confirmed release would prove less, since the object store may have lost it afterwards.
func (s *standby) isDirectoryContinued(ctx context.Context) (bool, error) {
	lineage, claims := s.local.lineage, s.follower.manifest.Claims
	own := slices.Index(claims, lineage.Term)
	if !s.local.unchanged || own < 0 || own == len(claims)-1 {
		return false, nil
	}
	next, err := s.follower.getIncrement(ctx, claims[own+1])
	if isUnreadable(err) { // an old claim may have a key that is no longer given
		return false, nil
	}
	return err == nil && next.Version == lineage.Prepared, err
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
	switch {
	case head.Successor != nil && *head.Successor > s.o.Rank:
		return silence >= head.takeoverDelay()/heartbeatsPerLease, nil // the standby that has asked goes first
	case head.Number == 0 || head.Released || s.local.isWriterOf(head) || s.o.IsWriterKilled:
		return true, nil
	case !s.probedAt.IsZero():
		return silence >= head.takeoverDelay() && time.Since(s.probedAt) >= head.takeoverDelay()/2, nil
	case silence < head.takeoverDelay()*2/5:
		return false, nil // a heartbeat is not overdue yet
	}
	// If the object store only serves reads, the silence is not the writer's fault.
	err := s.follower.probe(ctx, 1)
	if err == nil {
		s.probedAt = time.Now()
	}
	return false, err
}

// wait asks a writer of lower rank to hand over. It gives up on any other that is alive when the time is over.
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
	if s.o.Rank <= head.Rank {
		if s.hasHeard && s.hasTimedOut() {
			return fmt.Errorf("%w: another instance is writing to the store; set LockTimeout to be its standby, or a "+
				"higher Rank to take over", kafka.ErrLocked)
		}
		return nil
	}
	if s.askedIn == head.Term || head.Incomplete {
		return nil
	}

	s.o.Logger.Info("asking the writer of the remote copy to hand over", "term", head.Term)
	err := s.follower.create(ctx, briefly, handoverName(head.Term), handover{Rank: s.o.Rank}.encode())
	if err == nil {
		s.askedIn = head.Term
	}
	return err
}

// takeOver claims the copy, and finishes the directory. It returns neither a writer nor an error if another was faster.
func (s *standby) takeOver(ctx context.Context) (*Writer, error) {
	// Polling cannot tell the end of the chain from an increment that is lost or collected.
	previous := s.follower.head
	err := s.noteLife(func() error { return s.checkHead(ctx) })
	if err != nil || s.follower.head.Number != previous.Number {
		return nil, err
	}
	if previous.Incomplete && !s.local.hasData() {
		return nil, errIncomplete
	}

	w := newWriter(s.o, s.follower.client, s.local)
	err = w.claim(ctx, s.follower.chain)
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

func (s *standby) checkHead(ctx context.Context) error {
	if sabotage.On(sabotage.RemoteVoidClaim) {
		return nil
	}
	return s.follower.readListed(ctx)
}

var errIncomplete = fmt.Errorf("%w: its first upload was never finished; open the directory that began it, or use an "+
	"empty prefix", kafka.ErrCorrupt)

// finishDownload completes the directory after a claim that follows previous.
func (s *standby) finishDownload(w *Writer, previous *header) (err error) {
	how := meta.Download{
		Outdated:           !previous.Released && previous.Version != meta.Version{},
		Time:               time.UnixMilli(previous.AsOf),
		HasAllAcknowledged: previous.Sync,
	}
	head, m := w.current()
	lineage := meta.Lineage{Chain: head.Chain, Prepared: meta.Version{Run: w.run}, Origin: previous.Version}
	w.downloaded, err = s.download.finish(head.Engine, m, how, lineage)
	return err
}
