package elected

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/queue"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/workers/keeper"
	"github.com/runnelmq/runnel/internal/workers/mirror"
	"github.com/runnelmq/runnel/internal/workers/statelog"
	"github.com/runnelmq/runnel/stream"
)

// errResigned ends a term that has not failed.
var errResigned = errors.New("the queue is not open here any more")

// term is the time for which this instance is a queue's keeper, with the rebuild before it.
type term struct {
	*site
	ctx     context.Context // its cause is why the term has ended
	end     context.CancelCauseFunc
	claims  sync.Once     // decides between the claim and withdraw
	serving chan struct{} // closed when all fields are set

	claim     statelog.Term
	claimedAt statelog.Position
	log       *stateLog
	writer    *statelog.Writer
	engine    *stream.Engine
	store     *meta.Store
	mirror    mirror.Mirror
	feed      *feed
	output    *output
	keeper    *keeper.Server
	server    *server

	storedTopics  []string    // of the queue, until that is loaded
	runsJobs      func() bool // of this instance; nil in an import and a view
	isImport      bool
	isView        bool
	mayDecline    bool          // it fails before its claim if the history does not fit, and another instance stands for keeper
	historyGrew   chan struct{} // capacity 1
	needsTrim     chan struct{} // capacity 1; signals a rewrite by reclaim
	isShedding    atomic.Bool   // see boundHistory
	rewriting     chans.Mutex
	copiedEntries atomic.Pointer[[]string] // for the report; see copiedEntry

	cleanups []func()
	users    sync.WaitGroup // of the engine
	entry    sync.Mutex     // held to add to users, so that none comes after close has begun to wait
}

func newTerm(ctx context.Context, s *site) *term {
	t := &term{site: s, serving: make(chan struct{}), rewriting: make(chans.Mutex, 1)}
	t.historyGrew = make(chan struct{}, 1)
	t.needsTrim = make(chan struct{}, 1)
	t.ctx, t.end = context.WithCancelCause(ctx)
	t.output = &output{term: t, turn: make(chans.Mutex, 1)}
	return t
}

// run rebuilds the queue and serves it, until the term ends. The caller must call close afterwards.
func (t *term) run(onServing func()) {
	began := time.Now()
	t.Logger.Info("reading the state of the queue, to run it in this instance", "queue", t.queue)
	for _, step := range []func() error{t.checkTopics, t.openEngine, t.rebuild, t.startQueue, t.openServer} {
		if err := step(); err != nil {
			t.end(err)
			return
		}
	}
	t.Logger.Info("this instance runs the queue", "queue", t.queue, "term", t.claim.Number, "took", time.Since(began))
	close(t.serving)
	// This instance must never reach itself through the topics. A call on the shortcut could overtake an earlier one there.
	onServing()
	t.spawn(func() { t.end(t.server.receive()) })
	t.spawn(func() { t.end(t.server.send()) })
	t.spawn(t.boundHistory)
	t.spawn(t.deleteFinished)
	t.spawn(t.writeExtracts)
	t.maintain()
}

// checkTopics checks the state topic. It also recreates a deleted topic of replies, which held nothing of value.
func (t *term) checkTopics() error {
	if err := t.checkState(t.ctx); err != nil {
		return err
	}
	if exists, err := t.hasTopic(t.ctx, t.replies); exists || err != nil {
		return err
	}
	return t.createTransient(t.ctx, t.replies, replyPartitions)
}

// host implements queue.Host.
type host struct {
	*mirror.Mirror
	*output
}

// CatchUp and CatchUpToStable implement ledger.CopyingHost.
func (h host) CatchUp(ctx context.Context) error         { return h.term.feed.CatchUp(ctx) }
func (h host) CatchUpToStable(ctx context.Context) error { return h.term.feed.catchUpToStable(ctx) }

func (t *term) openEngine() (err error) {
	if t.log, err = t.openStateLog(t.ctx); err != nil {
		return err
	}
	t.onClose(t.log.close)
	t.onClose(t.output.close)
	t.writer = statelog.NewWriter(t.ctx, t.end, t.log, cmp.Or(t.RewriteBytes, defaultRewriteBytes))

	dir, err := t.newCacheDir()
	if err != nil {
		return err
	}
	t.onClose(func() {
		if err := dir.remove(); err != nil {
			t.Logger.Warn("cannot remove the cache of the queue", "queue", t.queue, "error", err)
		}
	})
	hosting := &broker.Hosting{
		Host: host{&t.mirror, t.output}, Recorder: t.writer, HistoryGrew: t.noteHistoryGrowth, MayRaiseFormat: t.mayRaiseFormat,
	}
	if t.engine, err = t.openCache(dir, hosting); err != nil {
		return err
	}
	t.onClose(func() { _ = t.engine.Close() }) // nothing in it has to last
	t.store = hosting.Store
	return nil
}

// mayRaiseFormat reports whether this instance runs jobs. A tool or an enqueuer must not lock out the workers of an earlier release.
func (t *term) mayRaiseFormat() bool { return t.runsJobs != nil && t.runsJobs() }

// rebuild fills the cache from the state topic, claims the topic, and starts the writer. It reads before it claims, so that the
// previous keeper can serve for most of that time.
func (t *term) rebuild() (err error) {
	t.spawn(t.endHangingTxns)
	reader := statelog.NewReader(t.log, t.store)
	reader.SkipHistory()
	if err := reader.CatchUp(t.ctx); err != nil {
		return t.stateError(err)
	}
	if err := t.checkRoomFor(reader.Position()); err != nil && t.mayDecline && t.hasOtherCandidates(t.ctx) {
		return err
	}
	t.claims.Do(func() {})
	if t.claim, err = statelog.Claim(t.ctx, t.log); err != nil {
		return err
	}
	t.spawn(t.output.endEarlierTransaction)
	if err := t.readUpToClaim(reader); err != nil {
		return err
	}
	t.writer.Start(t.store, t.claim, t.claimedAt)
	t.spawn(t.writer.Run)
	return nil
}

func (t *term) readUpToClaim(reader *statelog.Reader) (err error) {
	if t.claimedAt, err = reader.Finish(t.ctx, t.claim); err != nil {
		return t.stateError(err)
	}
	hasLoss, err := mirror.HasLoss(t.store)
	if hasLoss && t.claimedAt.LacksHistory() { // the lost jobs must leave the history before others get their offsets
		t.claimedAt, err = t.readHistory()
	}
	return err
}

// withdraw ends the term, unless it has already begun its claim.
func (t *term) withdraw() { t.claims.Do(func() { t.end(errResigned) }) }

func (t *term) startQueue() (err error) {
	if t.OnTerm != nil {
		t.OnTerm(t.queue, t.engine)
	}
	if err := t.mirror.Load(t.store); err != nil {
		return err
	}
	if err := t.startFeed(); err != nil {
		return err
	}
	// What has arrived without a keeper may replace a job, or repeat its id. So it is copied before any job starts or ends.
	ctx, cancel := context.WithTimeout(t.ctx, firstCatchUp)
	defer cancel()
	_ = t.feed.CatchUp(ctx)    // a large backlog, or a partition without a leader, must not hold up all jobs
	t.feed.NoteArrivals(t.ctx) // or the queue would drop the marks of records that the last keeper had not copied
	if err := t.loadQueue(); err != nil {
		return err
	}
	if t.claimedAt.LacksHistory() && !t.isView {
		t.beginBackfill()
	}
	t.keeper = keeper.NewFedServer(t.engine, t.feed, t.slowed)
	t.onClose(t.keeper.Close)
	return nil
}

// firstCatchUp is how long a new keeper copies before it serves.
const firstCatchUp = 2 * time.Second

// startFeed starts copying the queue's topics into the mirror. Call it before loadQueue.
func (t *term) startFeed() error {
	stored, err := t.store.Queues()
	if err != nil {
		return err
	}
	t.storedTopics = stored[t.queue].Topics
	if t.feed, err = newFeed(t); err != nil {
		return err
	}
	t.spawn(t.feed.run)
	t.spawn(t.feed.dateHeldBack)
	return nil
}

func (t *term) loadQueue() error {
	t.mirror.MarkOpened()
	if err := t.coordinator().StartFilled(t.claimedAt.LacksHistory()); err != nil {
		return err
	}
	if q := t.coordinator().Queue(t.queue); q != nil {
		q.Intake.ExpectExternalProducers()
	}
	return nil
}

func (t *term) coordinator() *queue.Coordinator { return internals.Broker(t.engine).Queues() }

// topics returns the topics that the queue works on.
func (t *term) topics() []string {
	q := t.coordinator().Queue(t.queue)
	if q == nil {
		return t.storedTopics
	}
	settings, _ := q.Use()
	return settings.Topics
}

func (t *term) isServing() bool { return t != nil && chans.IsClosed(t.serving) && t.ctx.Err() == nil }

// Call implements keeper.Transport for the workers of this instance.
func (t *term) Call(ctx context.Context, request []byte) ([]byte, error) {
	if !t.enter() {
		return nil, t.away()
	}
	defer t.users.Done()
	serving, cancel := within(ctx, t.ctx)
	defer cancel()
	reply, err := t.keeper.Serve(serving, keeper.Peer{ClientID: t.ClientID}, request)
	if err != nil {
		return nil, err
	}
	stopReporting := keeper.ReportDelay(ctx, func() bool { return t.writer.IsSlow(0) })
	err = t.writer.Confirm(ctx)
	stopReporting()
	switch {
	case ctx.Err() != nil: // a reply would tell of that in words only
		return nil, kafka.OutcomeUnknown(kafka.ContextError(ctx))
	case err != nil:
		return nil, kafka.OutcomeUnknown(t.away())
	}
	return reply, nil
}

func (t *term) away() error { return fmt.Errorf("%w: %v", keeper.ErrAway, context.Cause(t.ctx)) }

// enter keeps the engine open until users.Done, unless the term has ended.
func (t *term) enter() bool {
	t.entry.Lock()
	defer t.entry.Unlock()
	if t.ctx.Err() != nil {
		return false
	}
	t.users.Add(1)
	return true
}

// spawn starts a goroutine that close waits for, unless the term has ended.
func (t *term) spawn(fn func()) {
	if t.enter() {
		go func() {
			defer t.users.Done()
			fn()
		}()
	}
}

func (t *term) onClose(cleanup func()) { t.cleanups = append(t.cleanups, cleanup) }

func (t *term) close() {
	t.entry.Lock()
	t.end(errResigned)
	t.entry.Unlock()
	t.users.Wait()
	for _, cleanup := range slices.Backward(t.cleanups) {
		cleanup()
	}
}
