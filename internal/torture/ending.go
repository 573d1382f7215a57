package torture

import (
	"context"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/torture/verdict"
)

// These times are by the clock.
const (
	// settleTime is the rest after which a run passes, if it could still fail by a record too many.
	settleTime = 700 * time.Millisecond
	// retryTime is ample for a client to repeat a request that has failed. franz-go and kafka-go wait up to 5 s, and librdkafka 10.
	retryTime = 12 * time.Second
	// idleTime is the rest after which such a run passes although the service has not committed its input.
	idleTime = 10 * time.Second
	// earlyCheckTime is how long a check may take while the service runs.
	earlyCheckTime = 10 * time.Second
)

// maxFailedStarts takes the place of verdict.MaxExits while no instance has reached the broker.
const maxFailedStarts = 3

// supervisor is the state of supervise.
type supervisor struct {
	*run
	seenChanges int           // run.changes at the last tick
	readAfter   int           // run.changes when the status was read; -1 before that
	readAt      time.Duration // by the clock
	// nextCheck is the rest at which the check is called next, unless run.activities is no longer checkedAfter.
	nextCheck     time.Duration
	checkedAfter  int
	hasCheckHung  bool // as one does that needs a lock of the service
	mayCheckEarly bool
	uncommittedAt time.Duration // in a clean run: the last time by the clock at which some input was not committed
}

// supervise keeps an instance running until the run is over.
func (r *run) supervise() (verdict.Ending, error) {
	s := &supervisor{run: r, readAfter: -1, checkedAfter: -1, uncommittedAt: r.clock.now()}
	for limit := r.clock.now() + verdict.RunLimit*r.config.Patience + r.config.Grace; r.clock.now() < limit; {
		if err := r.startIfDown(); err != nil {
			return verdict.NotEnded, err
		}
		if !chans.Sleep(r.ctx, tick) {
			return verdict.NotEnded, context.Cause(r.ctx)
		}
		if err := s.refreshStatus(); err != nil {
			return verdict.NotEnded, err
		}
		end := s.decide()
		if end == verdict.NotEnded && s.mayCheckEarly && s.passesEarlyCheck() {
			end = verdict.EndPassed
		}
		if end == verdict.NotEnded && !r.areOrphansDue() {
			continue
		}
		// An open transaction hides the records after it, and can block the service. So the run goes on after an abort.
		hasAborted, err := r.abortOrphans()
		if err != nil || (end != verdict.NotEnded && !hasAborted) {
			return end, err
		}
	}
	return verdict.EndRestless, nil
}

// refreshStatus reads the status when a series of changes has ended, since that takes time with a large output. It also does so each
// second, since a transaction can time out without a request. The first call always reads, since an empty status would say that no record
// is missing.
func (s *supervisor) refreshStatus() error {
	s.mu.Lock()
	changes := s.changes
	s.mu.Unlock()
	isChanging := changes != s.seenChanges
	s.seenChanges = changes
	hasRead := s.readAfter >= 0
	if hasRead && (isChanging || changes == s.readAfter) && s.clock.now() < s.readAt+time.Second {
		return nil
	}
	status, err := s.readStatus()
	s.readAfter, s.readAt = changes, s.clock.now()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.status = status
	return err
}

// decide returns why the run is over, or NotEnded.
func (s *supervisor) decide() verdict.Ending {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mayCheckEarly = false
	if s.phase == inFault || s.isDeploying() {
		return verdict.NotEnded
	}
	if s.baseline == nil {
		if end := s.hopelessEnding(); end != verdict.NotEnded {
			return end
		}
	}
	if s.phase == afterFault {
		if end := s.decideByResult(); end != verdict.NotEnded {
			return end
		}
	}

	switch {
	case s.isFinished():
		if s.hasRested(s.finalRest(), s.config.Patience) {
			return verdict.EndFinished
		}
		// If only exchanges keep the run going, the check can tell that they are no work.
		if s.rest() >= s.finalRest() && s.phase == beforeFault {
			s.mayCheckEarly = s.config.HasCheck && !s.hasCheckHung
		}
	case s.exitsInARow >= verdict.MaxExits, s.exitsInARow >= maxFailedStarts && !s.hasConnected:
		return verdict.EndExiting
	case s.isLooping():
		return verdict.EndLooping
	case s.hasRested(s.config.Patience, s.config.Patience), s.rest() >= idleTime && s.isGroupWrong(), s.hasSkippedInput():
		return verdict.EndIdle
	}
	return verdict.NotEnded
}

// decideByResult ends a run after its fault if the output decides it, and sets mayCheckEarly. mu is held.
func (s *supervisor) decideByResult() verdict.Ending {
	settle := settleTime + s.baseline.writeDelay
	isSettled := s.isReading && s.hasRested(settle, s.config.Quiet) && (s.isFinished() || s.rest() >= idleTime)
	if s.config.HasCheck {
		s.mayCheckEarly = isSettled && !s.hasCheckHung
		return verdict.NotEnded
	}

	d := s.status.difference
	switch {
	case s.engine.bad != nil && !isSettled: // the service may yet restart for ever
	case s.config.ExactlyOnce && len(d.Repeated) > 0:
		return verdict.EndFinished
	case s.config.ExactlyOnce && d.IsEmpty() && isSettled, !s.config.ExactlyOnce && len(d.Missing) == 0:
		return verdict.EndPassed
	}
	return verdict.NotEnded
}

// isFinished reports whether the service runs, and has committed all that it is going to. mu is held.
func (r *run) isFinished() bool { return r.isReading && r.status.hasCommitted && !r.status.hasOpenTxn }

// finalRest returns the rest after which a service that has finished is going to write nothing more. mu is held.
func (r *run) finalRest() time.Duration {
	if r.baseline == nil {
		return r.config.Quiet
	}
	rest := r.config.Quiet
	if r.victim != nil && r.victim.isAlive() { // it may still have the record in its memory
		rest = max(rest, retryTime)
	}
	return rest + r.baseline.writeDelay
}

// isGroupWrong reports whether the service commits for other groups, and has never used the one that the user has named. mu is held.
func (r *run) isGroupWrong() bool {
	return r.config.Group != "" && !slices.Contains(r.groups, r.config.Group) && r.counter.HasCommitted()
}

// passesEarlyCheck calls the check while the service is at rest. A failure only means that the service may not be done yet, so the check
// is repeated each time that the rest has doubled.
func (s *supervisor) passesEarlyCheck() bool {
	s.mu.Lock()
	rest, output := s.rest(), s.status.output
	activities := s.activities
	s.mu.Unlock()
	if activities == s.checkedAfter && rest < s.nextCheck {
		return false
	}
	s.checkedAfter, s.nextCheck = activities, 2*rest

	hasEnded, failure := s.check(output, earlyCheckTime)
	s.hasCheckHung = !hasEnded
	s.mu.Lock()
	defer s.mu.Unlock()
	return hasEnded && failure == nil && s.activities == activities
}
