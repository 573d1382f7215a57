package elected

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/workers/statelog"
)

// termBackoff delays the next term after a failed one, because each term reads the whole state.
var termBackoff = kafka.Backoff{First: 100 * time.Millisecond, Longest: 30 * time.Second}

const (
	// healthyTerm is how long a term must last for earlier failures to be forgotten.
	healthyTerm = time.Minute
	// failureMemory is how long failed terms count against an instance that has had no term since.
	failureMemory = 10 * time.Minute
	// successorInterval is how often a keeper that is leaving looks for its successor.
	successorInterval = 250 * time.Millisecond
)

// candidate is a member of a queue's group, and runs a term whenever the group chooses it.
type candidate struct {
	link  *link
	since time.Time

	standing context.Context // ends when it begins to leave
	leave    context.CancelFunc
	lasting  context.Context // ends when it may not wait for a successor any longer
	giveUp   context.CancelFunc
	closed   chan struct{}

	// Only run uses these.
	member       Member
	joins        uint32
	share        share
	offered      offer // the last one
	term         *term // nil: none
	termBegan    time.Time
	termEnded    time.Time
	failedTerms  int // in a row
	terms        sync.WaitGroup
	published    report    // see publishReport
	reportFailed time.Time // when publishReport last failed at a topic of jobs; zero after a success
}

func newCandidate(l *link) *candidate {
	c := &candidate{link: l, since: time.Now(), share: share{load: l.load}, closed: make(chan struct{})}
	c.lasting, c.giveUp = context.WithCancel(l.ctx)
	c.standing, c.leave = context.WithCancel(c.lasting)
	return c
}

func (c *candidate) run() {
	l := c.link
	defer close(c.closed)
	defer c.giveUp()
	var err error
	if c.member, err = l.Cluster.NewMember(l.queue, l.slowed(sessionTimeout)); err != nil {
		l.noteFailure(err)
		return
	}
	c.beginTermIfAlone()
	for failures := 0; c.standing.Err() == nil || (c.joins == 0 && c.term != nil); {
		if err := c.runGeneration(); err == nil {
			failures = 0
		} else if c.standing.Err() == nil {
			failures++
			l.noteFailure(fmt.Errorf("cannot join the queue's group: %w", err))
			chans.Sleep(c.standing, termBackoff.After(min(failures, 6)))
		}
	}

	c.share.noteElection(false)
	if t := c.term; t != nil {
		defer context.AfterFunc(c.lasting, func() { t.end(errResigned) })()
		t.withdraw()
		t.rewriteIfCut()
	}
	ctx, cancel := leaveContext()
	defer cancel()
	c.publishReport(ctx)
	c.member.Close(ctx)
	if c.term != nil {
		c.awaitSuccessor()
		c.term.end(errResigned)
	}
	c.terms.Wait()
}

// beginTermIfAlone begins a term at once if the group is empty, because Kafka delays the election in an empty group by 3 s. If
// other instances do the same, the state topic fences all but the last, and the election settles the matter.
func (c *candidate) beginTermIfAlone() {
	if g, err := c.link.Cluster.Group(c.standing, c.link.queue); err == nil && g.Members == 0 {
		c.beginTerm()
	}
}

// runGeneration joins the group, begins or withdraws a term according to the election, and sends heartbeats. It returns when the
// candidate has to join again.
func (c *candidate) runGeneration() error {
	c.forgetEndedTerm()
	joining := c.standing
	if c.joins == 0 && c.term != nil { // even a keeper that leaves at once must have been a member, for publishReport
		joining = c.lasting
	}
	c.joins++
	c.offered = c.offer()
	isChosen, err := c.member.Join(joining, c.offered.encode(), choose)
	c.share.noteElection(isChosen && err == nil)
	switch {
	case err != nil:
		return err
	case c.standing.Err() != nil:
		return nil
	case isChosen && c.term == nil:
		c.beginTerm()
	case !isChosen && c.link.dismissStandIn():
		return nil
	case !isChosen && c.term != nil:
		c.term.withdraw() // after its claim it serves on, until the chosen one claims
	}

	var termEnded <-chan struct{}
	if c.term != nil {
		termEnded = c.term.ctx.Done()
	}
	joined := time.Now()
	for chans.SleepUnless(c.standing, c.link.slowed(heartbeatInterval), termEnded) && !chans.IsClosed(termEnded) {
		if c.member.Heartbeat(c.standing) != nil {
			break
		}
		c.publishReport(c.standing)
		if c.wantsElection(joined) {
			break
		}
	}
	return nil
}

// wantsElection reports whether a new election might choose differently than when this instance joined.
func (c *candidate) wantsElection(joined time.Time) bool {
	if c.link.runsJobs() != c.offered.isWorker || c.hasOutdatedFailures() {
		return true
	}
	if c.offered.isWorker && !c.offered.isFit && c.link.isRefused() {
		return true
	}
	isSettled := c.term.isServing() && time.Since(joined) > c.link.slowed(settleTime)
	return isSettled && !c.link.KeepsQueues && c.share.tryOffer()
}

// offer returns this instance's bid in the election.
func (c *candidate) offer() offer {
	l := c.link
	o := offer{
		version: l.version(), failedTerms: c.failedTerms, otherQueues: c.share.others(), isShared: c.share.isOffered,
		since: c.since, joins: c.joins, topics: l.openTopics(),
	}
	o.isOpen, o.isWorker = l.role()
	switch {
	case c.term.isServing():
		o.incumbency = 2 + uint64(c.term.claim.Number)
	case c.term != nil && c.failedTerms == 0:
		o.incumbency = 1
	}
	// After a failed term a worker leaves the queue to others, unless it could then run no job.
	o.isFit = o.incumbency > 0 || c.failedTerms == 0 || (o.isWorker && l.isRefused())
	return o
}

func (c *candidate) beginTerm() {
	l := c.link
	t := newTerm(context.Background(), l.site)
	t.mayDecline = c.failedTerms == 0 // an instance that is chosen despite a failure is the best that is left
	t.runsJobs = l.runsJobs
	c.term = t
	c.termBegan = time.Now()
	c.published = ""
	failures := c.failedTerms
	c.terms.Go(func() {
		defer t.close()
		if failures > 0 && !chans.Sleep(t.ctx, termBackoff.After(failures)) {
			return
		}
		t.run(func() { l.noteTerm(t) })
		if cause := context.Cause(t.ctx); isFailure(cause) {
			l.noteFailure(cause)
		} else {
			l.Logger.Info("this instance has stopped running the queue", "queue", l.queue, "cause", cause)
		}
	})
}

func isFailure(cause error) bool {
	return cause != errResigned && !errors.Is(cause, statelog.ErrReplaced)
}

// hasOutdatedFailures reports whether failed terms still count that forgetEndedTerm would forget.
func (c *candidate) hasOutdatedFailures() bool {
	return c.failedTerms > 0 && c.term == nil && time.Since(c.termEnded) > failureMemory
}

func (c *candidate) forgetEndedTerm() {
	if c.hasOutdatedFailures() {
		c.failedTerms = 0
	}
	if c.term == nil || c.term.ctx.Err() == nil {
		return
	}
	if chans.IsClosed(c.term.serving) && time.Since(c.termBegan) > healthyTerm+termBackoff.Longest {
		c.failedTerms = 0
	}
	if isFailure(context.Cause(c.term.ctx)) {
		c.failedTerms++
	}
	c.term = nil
	c.termEnded = time.Now()
}

// awaitSuccessor keeps the term serving until another instance has claimed the state, or no member is left that could.
func (c *candidate) awaitSuccessor() {
	t := c.term
	ctx := t.ctx
	for {
		if t.isServing() && t.writer.Confirm(ctx) != nil {
			return
		}
		if g, err := t.Cluster.Group(ctx, t.queue); err != nil || g.Members == 0 || !chans.Sleep(ctx, successorInterval) {
			return
		}
	}
}
