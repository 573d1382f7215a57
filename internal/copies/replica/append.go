package replica

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/base/tick"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/meta"
)

var (
	errClaimLost = errors.New("another instance has claimed the copy first")
	errVoidClaim = errors.New("the name of the claim was free only because it had been collected")
)

// claim makes w the writer of a chain, which it takes over. After an error the chain is unchanged. probation is the lease of a writer
// that is on probation, or 0.
func (w *Writer) claim(ctx context.Context, c chain, probation time.Duration) error {
	previous := c.head
	isDownload := !w.local.hasData()
	isOwn := w.local.isWriterOf(&previous)
	h := header{
		Number: previous.Number + 1, Previous: c.digest, Written: w.o.Now(),
		Engine: cmp.Or(previous.Engine, w.local.engine, datadir.NewEngineID()),
		Chain:  cmp.Or(previous.Chain, w.run), Service: cmp.Or(previous.Service, w.o.Name),
		Run: w.run, Term: previous.Number + 1,
		Rank: w.o.Rank, Lease: cmp.Or(probation, w.o.Lease).Milliseconds(), Probation: probation > 0, Rewind: w.o.Rewinds,
		Version: previous.Version, AsOf: previous.AsOf, Incomplete: previous.Incomplete,
		Sync: w.o.Sync && (previous.Sync || previous.Released), isRaised: previous.isRaised,
	}
	if w.local.isInPlace() { // or else the original of a snapshot would take this run for one that its lock rules out
		h.Continues = w.local.lineage.Prepared.Run
	}
	if previous.Number == 0 {
		h.AsOf = h.Written
		h.Incomplete = !isDownload
	}

	sent := w.assurance.now()
	inc, err := w.createClaim(ctx, &h)
	if err != nil {
		return err
	}
	if err := c.extend(inc); err != nil {
		return err
	}

	w.state.Lock()
	w.state.chain = c
	w.state.Unlock()
	w.client.key.hasCopy.Store(true)
	w.term = h.Term
	w.previous = previous
	w.claimedAt = time.Now()
	if previous.Number > 0 && !previous.Released && !isOwn {
		w.tookOverAt = time.Now()
	}
	// The copy has the directory's metadata if the metadata was downloaded from the copy, or has not changed since it was
	// uploaded. A store that is already open has changed.
	isReleasedByOwn := previous.Released && previous.Version == w.local.lineage.Prepared && w.local.unchanged
	if (isDownload || isReleasedByOwn) && w.src == nil && previous.Version != (meta.Version{}) && c.damage == nil {
		w.changes.restart()
	}
	if c.damage != nil {
		w.maintenance.audit.found.Add(1)
		w.maintenance.audit.needsBase.Store(true)
		w.maintenance.audit.alarmOfLoss(c.damage)
	}
	w.assurance.renew(sent, h.takeoverDelay())
	close(w.claimed)
	w.heartbeats.Go(w.sendHeartbeats)
	w.o.Logger.Info("writing to the remote copy", "term", w.term, "sync", w.o.Sync, "probation", h.Probation)
	if w.o.Move && previous.Number > 0 {
		w.o.Logger.Warn("Remote.Move is no longer needed, and lets a mistake in the prefix go unnoticed")
	}
	return nil
}

func (w *Writer) createClaim(ctx context.Context, h *header) (*increment, error) {
	object := h.encode(nil)
	won, err := w.client.compete(ctx, longRetries, incrementName(h.Number), object)
	if err != nil {
		return nil, err
	}
	if !won {
		return nil, errClaimLost
	}

	// Only increments before a base are collected, and a pointer goes only once there is a later one.
	bases, err := w.client.bases(ctx, longRetries, h.Number)
	if err != nil {
		return nil, err
	}
	if sabotage.On(sabotage.RemoteVoidClaim) {
		bases = nil
	}
	if len(bases) > 0 {
		return nil, errVoidClaim
	}
	if h.Number == 1 { // the copy's past begins here
		pointer := basePointer{number: 1, asOf: h.AsOf}
		if err := w.client.create(ctx, longRetries, pointer.name(), newObject(kindBase, nil)); err != nil {
			return nil, err
		}
	}
	return decodeIncrement(h.Number, object)
}

// reconnect claims the copy for an engine that has opened while the object store was down. It tries until ctx ends or the writer
// is fenced, with a pause between its attempts.
func (w *Writer) reconnect(ctx context.Context, pause time.Duration) error {
	for {
		err := w.tryReconnect(ctx)
		if err == nil || ctx.Err() != nil {
			return err
		}
		w.health.set(storeFault, err)
		chans.Sleep(ctx, pause)
	}
}

func (w *Writer) tryReconnect(ctx context.Context) error {
	f := &follower{client: w.client}
	if err := f.openForWriting(ctx, w.local.hasAllOf); err != nil {
		return err
	}
	head := f.head
	if err := w.local.check(&head, &w.o.Settings); err != nil {
		return err
	}
	// An earlier attempt may have left its claim, which names this run.
	isFree := head.Number == 0 || head.Released || w.local.isWriterOf(&head) || head.Run == w.run
	if !isFree && w.local.descendsFrom(&head) { // the directory has moved, or is a snapshot of one that is in use
		chans.Sleep(ctx, head.takeoverDelay())
		last, err := f.lastListed(ctx, head.Number)
		if err != nil {
			return err
		}
		isFree = last == 0
	}
	if !isFree || !w.local.lineage.Contains(head.Version) {
		return w.fence()
	}
	if err := w.client.probeFence(ctx); err != nil {
		return err
	}
	if err := w.claim(ctx, f.chain, 0); err != nil {
		return err
	}
	w.health.set(storeFault, nil)
	return nil
}

// fence ends a writer whose copy another has claimed. It is called at most once.
func (w *Writer) fence() error {
	w.o.Logger.Error("another instance has taken over the remote copy; closing")
	w.end(ErrFenced)
	close(w.fenced)
	return ErrFenced
}

// current returns the head and the manifest. The manifest changes when a capture or a base is stored.
func (w *Writer) current() (header, *manifest) {
	w.state.Lock()
	defer w.state.Unlock()
	return w.state.head, w.state.manifest
}

// lease returns the takeover delay of the head.
func (w *Writer) lease() time.Duration {
	head, _ := w.current()
	return head.takeoverDelay()
}

func (w *Writer) nextObjectID() objectID { return objectID{Term: w.term, Number: w.lastSerial.Add(1)} }

// draft is the next increment. It begins as a heartbeat.
type draft struct {
	header
	inline   []byte
	changes  *changes
	manifest *manifest
}

// withTurn calls fn with the next increment, while no other can be created.
func (w *Writer) withTurn(fn func(d *draft) error) error {
	select {
	case w.turn <- struct{}{}:
		defer func() { <-w.turn }()
	case <-w.ctx.Done():
	}
	if w.ctx.Err() != nil {
		return context.Cause(w.ctx)
	}

	d := &draft{header: w.state.head}
	d.Number++
	d.Previous = w.state.digest
	d.Written = w.o.Now()
	d.AsOf = cmp.Or(w.confirmed.Load(), d.AsOf)
	d.Changes = nil
	d.Manifest = nil
	if d.Probation && time.Since(w.claimedAt) >= probationTime {
		d.Probation = false
		d.Lease = w.o.Lease.Milliseconds()
	}
	return fn(d)
}

// heartbeat appends an empty increment, unless another was sent within the interval.
func (w *Writer) heartbeat(interval time.Duration) error {
	return w.withTurn(func(d *draft) error {
		if age, _ := w.assurance.age(); age < interval {
			return nil
		}
		return w.append(d)
	})
}

// fenceIfTaken fences the writer if the increment with this number lies after its head and exists. The number 0 means the next
// increment. It fails only once the writer has ended.
func (w *Writer) fenceIfTaken(number int64) error {
	return w.withTurn(func(d *draft) error {
		number = cmp.Or(number, d.Number)
		if number < d.Number {
			return nil
		}
		if _, err := w.client.get(w.ctx, shortRetries, incrementName(number)); err == nil || isUnreadable(err) {
			return w.fence()
		}
		return nil
	})
}

// maxInlineListing is how many bytes of changes or of a manifest an increment carries itself.
const maxInlineListing = 4 << 20

// attach stores the JSON of changes or of a manifest for a draft, and returns its extents.
func (w *Writer) attach(d *draft, text []byte) ([]extent, error) {
	p := w.newPacker(w.ctx, nil)
	p.isUrgent = true // heartbeats wait for the turn
	defer p.close()
	frames, err := compressListing(w.encoder, text)
	if err != nil {
		return nil, err
	}
	var b blob
	if err := p.add(&b, frames); err != nil {
		return nil, err
	}
	inline, err := p.flushOrInline(maxInlineListing)
	extents := p.stored(&b)
	if inline != nil {
		extents[0].At = int64(len(d.inline))
		d.inline = append(d.inline, inline...)
	}
	return extents, err
}

// append creates an increment, and makes it the head. The caller has the turn.
//
// An attempt that fails may still take effect, so append repeats the same bytes until the object store has decided. Once it has
// made an attempt, it fails only when the writer has ended.
func (w *Writer) append(d *draft) (err error) {
	if d.changes != nil {
		d.Changes, err = w.attach(d, marshal(d.changes))
	}
	if d.manifest != nil {
		d.Manifest, err = w.attach(d, marshal(d.manifest))
	}
	if err != nil {
		return err
	}
	if d.changes != nil || d.manifest != nil { // a heartbeat may come before Start
		d.isRaised = d.isRaised || w.src.Store().HasRaisedFormat()
	}
	object := d.encode(d.inline)
	inc, err := d.asStored(object)
	if err != nil {
		return err
	}

	if d.Released {
		w.assurance.end() // a standby may claim before the response is back
	}
	sent := w.assurance.now()
	won, err := w.createIncrement(incrementName(d.Number), object)
	if err != nil {
		return err
	}
	if sabotage.On(sabotage.RemoteNoFence) {
		won = true
	}
	if !won {
		return w.fence()
	}
	return w.advanceHead(inc, sent)
}

// createIncrement reports whether the object store has these bytes under the name. It tries until it knows, or the writer ends.
//
// The timeouts of its attempts grow, since the link may be slow. But a long attempt that was lost in an outage must not keep the
// writer silent once a standby can reach the object store again. So short attempts run alongside the long ones, if the object is
// small enough for them.
func (w *Writer) createIncrement(name string, object []byte) (won bool, err error) {
	ctx, cancel := context.WithCancel(w.ctx)
	defer cancel()
	decisions := make(chan bool, 2)
	try := func(policy retryPolicy) {
		policy.isUrgent = true
		if won, err := w.client.compete(ctx, policy, name, object); err == nil {
			decisions <- won
			cancel()
		}
	}

	short := w.o.Lease / retriesPerLease
	var beside sync.WaitGroup
	beside.Go(func() {
		ticker := tick.Every(w.lease() / retriesPerLease)
		defer ticker.Stop()
		for {
			select {
			case <-ticker.C:
				if len(object) < largeObject || w.client.up.allowance(int64(len(object))) <= short {
					try(once(short))
				}
			case <-ctx.Done():
				return
			}
		}
	})
	try(retryPolicy{timeout: short, maxPause: min(short, longRetries.maxPause), failed: func(err error) error {
		w.health.set(storeFault, err)
		return nil
	}})
	beside.Wait()

	if len(decisions) == 0 {
		return false, context.Cause(w.ctx)
	}
	return <-decisions, nil
}

// asStored decodes and checks the draft as a reader will, so that no increment that a reader would refuse reaches the object store.
func (d *draft) asStored(object []byte) (*increment, error) {
	inc, err := decodeIncrement(d.Number, object)
	if err == nil && d.changes != nil {
		err = d.changes.adopt(d.Number)
	}
	if err == nil && d.manifest != nil {
		err = d.manifest.adopt(d.Number)
	}
	if err != nil {
		return nil, fmt.Errorf("the next increment is not valid: %w", err)
	}
	inc.changes = d.changes
	inc.manifest = d.manifest
	return inc, nil
}

func (w *Writer) advanceHead(inc *increment, sent instant) error {
	w.state.Lock()
	err := w.state.extend(inc)
	w.state.Unlock()
	if err != nil {
		w.health.set(captureFault, err)
		w.end(err) // later increments could only add to the damage
		return err
	}

	w.health.set(storeFault, nil)
	if inc.Released {
		w.cancel(nil) // no heartbeat may be sent after a release
		return nil
	}
	w.assurance.renew(sent, inc.takeoverDelay())
	chans.Signal(w.appended)
	return nil
}
