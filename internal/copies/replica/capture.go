package replica

import (
	"fmt"
	"iter"
	"runtime"
	"time"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/log"
)

// shippedLog is a log as the copy has it.
type shippedLog struct {
	log      Log
	stamp    log.Stamp
	listed   log.Stamp                // when all of its files were last looked at
	segments map[string]log.SegmentID // of the files that the copy is known to have, by name
}

// capture is one instant of the engine on its way into an increment.
type capture struct {
	w       *Writer
	barrier Barrier
	asOf    int64 // ms

	snapshot *meta.Snapshot // nil if the copy has the metadata up to chunks
	chunks   []*chunk
	present  map[meta.PartitionID]Log // all open logs; valid until the next capture
	changed  map[Log]*capturedLog
	pins     pins
	// reopenings is the metadata store's Reopenings before the instant.
	reopenings int64
}

// capturedLog is a log that differs from the copy.
type capturedLog struct {
	Log
	image *log.Image
	next  *shippedLog // what the copy will have; nil: the log has no files
	files []*capturedFile
	// change has all but the files' extents, until those are uploaded.
	change    logChange
	storedEnd int64 // in the manifest
}

// capture sends the engine's present state, and reports whether the copy lacked any of it. closeLogs is nil unless it is the
// last capture.
func (w *Writer) capture(closeLogs func() error) (sent bool, err error) {
	began := time.Now()
	c := &capture{w: w, barrier: w.begin(), asOf: w.o.Now(), changed: map[Log]*capturedLog{}}
	w.resend = w.lostHints.Load()
	if closeLogs != nil || w.hasChanges() {
		sent = true
		if err := c.send(closeLogs); err != nil {
			return false, err
		}
	}
	w.lostHints.CompareAndSwap(w.resend, nil)
	w.confirmed.Store(c.asOf)
	w.health.set(uploadFault, nil)
	w.dropUploads(c.barrier)
	if w.advance(c.barrier) {
		w.health.setCurrent(began)
	}
	return sent, nil
}

// hasChanges reports whether the engine differs from the copy. It also reports true for a metadata store that has failed, so that
// the capture reports the failure. A failed log shows as a change, since each attempt to reopen it raises the leader epoch.
func (w *Writer) hasChanges() bool {
	if _, changed := w.changes.state(); changed || w.confirmed.Load() == 0 || w.src.Store().Err() != nil {
		return true
	}
	for l := range w.src.Logs() {
		if w.differs(l) {
			return true
		}
	}
	return false
}

func (w *Writer) differs(l Log) bool {
	if shipped := w.shipped[l.ID()]; shipped != nil {
		return l.Stamp() != shipped.stamp || w.resend.namesIn(l) != nil
	}
	return l.Stamp() != log.Stamp{}
}

func (c *capture) send(closeLogs func() error) (err error) {
	w := c.w
	defer func() {
		c.release()
		if err != nil && c.snapshot != nil {
			w.changes.Invalidate() // the recorded changes build on a snapshot that the copy lacks
		}
	}()
	if err := c.fixInstant(); err != nil {
		return err
	}
	if err := c.awaitDurable(); err != nil {
		return err
	}

	p := w.newPacker(w.ctx, c.checkAbort)
	p.report = func(err error) error {
		w.health.set(uploadFault, err)
		return nil
	}
	defer p.close()
	defer c.keepUploads(p, &err)
	var metadata blob
	if c.snapshot != nil {
		if err := w.uploadSnapshot(p, &metadata, c.snapshot); err != nil {
			return err
		}
	}
	if err := c.uploadFiles(p); err != nil {
		return err
	}
	c.release()
	if err := c.syncMetadata(closeLogs); err != nil {
		return err
	}
	for _, chunk := range c.chunks {
		if err := p.add(&metadata, w.changes.frame(chunk)); err != nil {
			return err
		}
	}
	inline, err := p.flushOrInline(maxInlineBytes)
	if err != nil {
		return err
	}
	return c.commit(c.changes(p, &metadata), inline, closeLogs != nil)
}

// fixInstant notes the state that a kill would leave, and secures the bytes that the copy lacks of it.
func (c *capture) fixInstant() error {
	src := c.w.src
	c.reopenings = src.Store().Reopenings()
	if err := src.CheckLogs(c.w.ctx); err != nil {
		return err
	}
	if src.Store().Damaged() {
		return fmt.Errorf("%w: the metadata has damage; repair or skip it", kafka.ErrCorrupt)
	}
	defer c.w.health.watchDisk()() // only now, since opening many logs takes long on a healthy disk
	if err := c.pause(); err != nil {
		return err
	}
	if sabotage.On(sabotage.RemoteLateMetadata) {
		defer c.takeLateMetadata()
	}

	for id, shipped := range c.w.shipped {
		if c.present[id] == nil && !shipped.log.Deleted() {
			return fmt.Errorf("%s: %w", shipped.log.Name(), kafka.ErrPartitionFailed)
		}
	}
	return c.secureFiles()
}

// takeLateMetadata is the sabotage of invariant 1.
func (c *capture) takeLateMetadata() {
	time.Sleep(20 * time.Millisecond)
	c.chunks, _ = c.w.changes.pending()
}

// pause finds an instant at which all logs that differ from the copy are pinned.
func (c *capture) pause() error {
	w := c.w
	endCapture := w.src.BeginCapture()
	defer endCapture()
	for isFixed := false; !isFixed; runtime.Gosched() {
		if err := c.prepareMetadata(); err != nil {
			return err
		}
		count := 0
		for l := range w.src.Logs() {
			count++
			if c.changed[l] == nil && w.differs(l) {
				c.changed[l] = &capturedLog{Log: l, image: l.Pin(true)}
			}
		}
		open := make([]Log, 0, count)
		w.src.TryPause(func(logs iter.Seq[Log]) {
			for l := range logs {
				open = append(open, l)
			}
			isFixed = c.tryFix(open)
		})

		c.present = make(map[meta.PartitionID]Log, len(open))
		for _, l := range open {
			c.present[l.ID()] = l
		}
	}
	c.asOf = w.o.Now()

	for l, captured := range c.changed {
		if c.present[l.ID()] != l { // it was deleted or reopened before the instant
			captured.image.Unpin()
			delete(c.changed, l)
		}
	}
	return nil
}

// prepareMetadata takes a snapshot if the recorded changes do not lead from the copy to the store. Changes only set and delete
// keys, so it does no harm if the snapshot already has some of the changes that are replayed after it.
func (c *capture) prepareMetadata() (err error) {
	if valid, _ := c.w.changes.state(); valid {
		return nil
	}
	if c.snapshot != nil {
		_ = c.snapshot.Close() // it is of no use any more
	}
	c.w.changes.restart()
	if c.snapshot, err = c.w.src.Store().RecordedSnapshot(); err != nil {
		c.w.changes.Invalidate()
	}
	return err
}

// tryFix captures the metadata and the logs, while appends are paused. It notes the metadata first and the logs second, so the
// logs have every record that the metadata refers to. It reports false if it would have to wait.
func (c *capture) tryFix(open []Log) bool {
	for pinnedMore := true; pinnedMore; {
		var valid bool
		if c.chunks, valid = c.w.changes.pending(); !valid {
			return false
		}
		// A log that is pinned only now may have lost a segment since the metadata was noted, so that is repeated.
		pinnedMore = false
		for _, l := range open {
			if captured := c.changed[l]; captured != nil {
				captured.image.Capture()
				continue
			}
			if !c.w.differs(l) {
				continue
			}
			image := l.Pin(false)
			if image == nil {
				return false
			}
			c.changed[l] = &capturedLog{Log: l, image: image}
			pinnedMore = true
		}
	}
	return true
}

// awaitDurable makes sure that no power cut leaves a log behind the copy.
func (c *capture) awaitDurable() error {
	if sabotage.On(sabotage.RemoteAhead) {
		return nil
	}
	defer c.w.health.watchDisk()()
	type logEnd struct {
		Log
		upto int64
	}
	var ends []logEnd
	for _, l := range c.changed {
		end := logEnd{l.Log, l.image.Covering()}
		end.Stage(end.upto)
		ends = append(ends, end)
	}
	return forEachParallel(ends, parallelSyncs, func(end logEnd) error {
		if err := end.WaitDurable(c.w.ctx, end.upto); err != nil && !end.Deleted() {
			return err
		}
		return nil
	})
}

// syncMetadata makes the captured metadata durable, together with the lineage that says so.
func (c *capture) syncMetadata(closeLogs func() error) (err error) {
	w := c.w
	head, _ := w.current()
	lineage := meta.Lineage{Chain: head.Chain, Prepared: c.version(), Term: w.term, Origin: w.previous.Version, Place: w.local.place}
	if closeLogs != nil {
		if err := closeLogs(); err != nil {
			return err
		}
		var valid bool
		if c.chunks, valid = w.changes.pending(); !valid {
			return kafka.ErrMetaFailed
		}
		if lineage.Generation, err = meta.Generation(w.o.Dir.FS, w.o.Dir.Join(datadir.Meta)); err != nil {
			return err
		}
	}
	defer w.health.watchDisk()()
	err = w.changeLineage(func(l *meta.Lineage) {
		*l = lineage
		l.Alone = closeLogs == nil && w.standbys.isAlone()
	})
	if err != nil {
		return kafka.Certain(err)
	}
	if w.src.Store().Reopenings() != c.reopenings {
		return fmt.Errorf("%w: it may have lost changes during the capture", kafka.ErrMetaFailed)
	}
	return nil
}

func (c *capture) version() meta.Version {
	return meta.Version{Run: c.w.run, Capture: int64(c.barrier)}
}

// changes returns the contents of the increment, once the packer has stored all bytes.
func (c *capture) changes(p *packer, metadata *blob) *changes {
	all := &changes{Logs: map[string]*logChange{}, ResetMetadata: c.snapshot != nil, Metadata: p.stored(metadata)}
	for _, l := range c.changed {
		for _, f := range l.files {
			f.addTo(&l.change, p)
		}
		isSame := l.change.ID == nil && len(l.change.Files) == 0 && len(l.change.Removed) == 0 && l.change.End == l.storedEnd
		if !isSame && l.next != nil {
			all.Logs[l.Name().String()] = &l.change
		}
	}

	c.w.state.Lock()
	defer c.w.state.Unlock()
	for dir, stored := range c.w.state.manifest.Logs {
		l := c.present[stored.ID]
		captured := c.changed[l]
		isEmpty := (captured != nil && captured.next == nil) || (captured == nil && c.w.shipped[stored.ID] == nil)
		if l == nil || isEmpty {
			all.Removed = append(all.Removed, dir)
		}
	}
	return all
}

// commit appends the increment, and notes what the copy has from then on.
func (c *capture) commit(all *changes, inline []byte, isLast bool) error {
	w := c.w
	if sabotage.On(sabotage.RemoteAckEarly) {
		w.advance(c.barrier)
	}
	err := w.withTurn(func(d *draft) error {
		d.changes = all
		d.inline = inline
		d.Version = c.version()
		d.AsOf = c.asOf
		d.Sync = w.o.Sync
		d.Incomplete = false
		if isLast {
			d.Released = true
			d.Successor = w.successor.Load()
			d.Lease = w.o.Lease.Milliseconds()
		}
		err := w.append(d)
		if err == nil {
			w.confirmed.Store(c.asOf) // before a heartbeat can take the turn
		}
		return err
	})
	if err != nil {
		return err
	}

	w.changes.drop(c.chunks)
	w.downloaded = nil
	for id := range w.shipped {
		if c.present[id] == nil {
			delete(w.shipped, id)
		}
	}
	for _, l := range c.changed {
		if l.next == nil {
			delete(w.shipped, l.ID())
		} else {
			w.shipped[l.ID()] = l.next
		}
	}
	return nil
}

// release gives up all that the capture holds of the engine. A second call does nothing.
func (c *capture) release() {
	for _, l := range c.changed {
		l.image.Unpin()
	}
	if c.snapshot != nil {
		_ = c.snapshot.Close() // Export has reported the error, if it has run
	}
	c.pins.remove(c.w)
}
