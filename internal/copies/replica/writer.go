package replica

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/klauspost/compress/zstd"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/log"
)

// Fractions of the takeover delay.
const (
	heartbeatsPerLease = 3
	retriesPerLease    = 6 // at least
	handoverPolls      = 15
)

// ErrFenced is the cause of the errors of a writer whose copy another instance has claimed.
var ErrFenced = fmt.Errorf("%w: another instance has taken over the remote copy", kafka.ErrClosed)

// Writer sends an engine's changes to the object store. Its methods are safe for concurrent use.
//
// Its goroutines send heartbeats from the claim on. After Start they also capture the engine, compress changes of the
// metadata, build bases, watch the copy, and look for a request to hand over.
type Writer struct {
	*Progress
	o         *Options
	client    *client
	local     local // the directory as Acquire has left it
	run       string
	encoder   batch.ZstdEncoder
	changes   changeLog
	health    health
	assurance assurance
	buffers   sync.Pool // of *objectBuffer
	src       Source    // set by Start
	standbys  standbys
	ownNote   string      // the name of the note that it has left as a standby, or ""
	lineage   chans.Mutex // held to change the directory's lineage

	ctx        context.Context // ends when the object store gets nothing more
	cancel     context.CancelCauseFunc
	working    context.Context // ends earlier, when the last capture is due
	stopWork   context.CancelFunc
	workers    sync.WaitGroup // end with working
	heartbeats sync.WaitGroup // ends with ctx

	maintenance *maintenance

	// Set by the claim.
	claimed    chan struct{}
	term       int64
	previous   header // the head before the claim
	claimedAt  time.Time
	tookOverAt time.Time    // when it has replaced a writer that had not released the copy; zero if it has not
	lastSerial atomic.Int64 // of the data objects

	turn  chan struct{} // held to create an increment
	state struct {
		sync.Mutex // changes need turn too
		chain
	}
	appended chan struct{} // signals a new increment
	// confirmed is the last wall time in ms at which the engine is known to have had the state of the head; 0 before the
	// first capture.
	confirmed atomic.Int64

	lostHints atomic.Pointer[fileSet] // files that the next capture has to send whole

	// Only the goroutine that captures uses these.
	resend     *fileSet // lostHints when the capture began
	shipped    map[meta.PartitionID]*shippedLog
	downloaded map[string]uint64 // the ids of the files that Acquire has written, until the first capture is stored

	uploads struct {
		sync.Mutex
		of map[log.SegmentID]*upload
	}

	hurry         chan struct{} // signals that a handover waits for the next capture
	fenced, asked chan struct{}
	successor     atomic.Pointer[int64]
}

// newEncoder returns the encoder for listings and for changes of the metadata. It also compresses blocks without repeats, since
// the results of jobs may be text such as base64.
func newEncoder() batch.ZstdEncoder {
	// The options are valid, so this cannot fail.
	encoder, _ := zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1), zstd.WithEncoderCRC(false), zstd.WithWindowSize(zstdWindow),
		zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithSingleSegment(false), zstd.WithAllLitEntropyCompression(true))
	return encoder
}

func newWriter(o *Options, c *client, l local) *Writer {
	w := &Writer{
		Progress: newProgress(), o: o, client: c, local: l, run: randomID(),
		claimed: make(chan struct{}), fenced: make(chan struct{}), asked: make(chan struct{}),
		turn: make(chan struct{}, 1), appended: make(chan struct{}, 1), hurry: make(chan struct{}, 1),
		shipped: map[meta.PartitionID]*shippedLog{}, lineage: make(chans.Mutex, 1),
	}
	w.encoder = newEncoder()
	w.changes.encoder = w.encoder
	w.changes.filled = make(chan struct{}, 1)
	w.health.logger = o.Logger
	w.health.setCurrent(time.Now())
	w.assurance.asleep = o.Asleep
	w.uploads.of = map[log.SegmentID]*upload{}
	w.ctx, w.cancel = context.WithCancelCause(context.Background())
	w.working, w.stopWork = context.WithCancel(w.ctx)
	w.maintenance = newMaintenance(w)
	return w
}

// Recorder returns the recorder with which the engine opens its metadata store.
func (w *Writer) Recorder() meta.Recorder { return &w.changes }

// Start begins to copy the engine. Call Release or Abandon before the source closes.
func (w *Writer) Start(src Source) {
	w.src = src
	w.workers.Go(w.captureAll)
	w.workers.Go(w.compressChanges)
	w.workers.Go(w.maintenance.run)
	w.workers.Go(w.awaitHandover)
	w.workers.Go(w.watch)
}

// Fenced is closed when another instance is known to have claimed the copy.
func (w *Writer) Fenced() <-chan struct{} { return w.fenced }

// Asked is closed when a standby of higher rank has asked the writer to hand over.
func (w *Writer) Asked() <-chan struct{} { return w.asked }

// IsReplaced reports whether the writer has been fenced, or asked to hand over.
func (w *Writer) IsReplaced() bool {
	return chans.IsClosed(w.asked) || errors.Is(context.Cause(w.ctx), ErrFenced)
}

// HasReleased reports whether the object store has the writer's last increment.
func (w *Writer) HasReleased() bool {
	head, _ := w.current()
	return head.Released
}

// AssuranceLeft returns for how long IsAssured stays true if the object store confirms nothing more.
func (w *Writer) AssuranceLeft() time.Duration { return w.assurance.left() }

// IsAssured reports whether no standby can have taken over yet.
func (w *Writer) IsAssured() bool { return w.assurance.left() > 0 }

// OnAssuranceChange sets the one function that is called when IsAssured changes. It must not wait for the object store.
func (w *Writer) OnAssuranceChange(listener func(held bool)) { w.assurance.listen(listener) }

// HasJustTakenOver reports whether less than a takeover delay has passed since the writer replaced one that had fallen silent.
func (w *Writer) HasJustTakenOver() bool {
	return w.isClaimed() && !w.tookOverAt.IsZero() && time.Since(w.tookOverAt) < w.o.Lease
}

// AwaitPredecessor waits until the writer before a rewind has ended or has stopped its jobs. It returns the last time of that
// writer's state.
func (w *Writer) AwaitPredecessor(ctx context.Context) (asOf time.Time) {
	if !w.previous.Released {
		chans.Sleep(ctx, w.previous.takeoverDelay()-time.Since(w.claimedAt))
	}
	return time.UnixMilli(w.previous.AsOf)
}

func (w *Writer) isClaimed() bool { return chans.IsClosed(w.claimed) }

// awaitClaim waits until the copy is claimed. It reports false if the work ends first.
func (w *Writer) awaitClaim() bool {
	select {
	case <-w.claimed:
		return true
	case <-w.working.Done():
		return false
	}
}

// captureAll captures the engine once in each interval. After a capture that has sent nothing, a caller that waits for a barrier
// starts the next capture at once.
func (w *Writer) captureAll() {
	if !w.isClaimed() && w.reconnect(w.working, w.o.Lease/retriesPerLease) != nil {
		return
	}
	var pause time.Duration
	for w.working.Err() == nil {
		began := time.Now()
		sent, err := w.capture(nil)
		if w.ctx.Err() != nil {
			return
		}

		if !isEngineFault(err) {
			w.health.set(captureFault, nil)
			pause = 0
		} else {
			w.client.failures.Add(1)
			w.health.set(captureFault, err)
			pause = kafka.StorageBackoff.Next(pause)
		}
		switch {
		case err != nil:
			chans.Sleep(w.working, max(pause, w.o.Interval))
		case sent:
			chans.SleepUnless(w.maintenance.unhurried, w.o.Interval-time.Since(began), w.hurry)
		default:
			chans.SleepUnless(w.working, w.o.Interval, w.wanted)
		}
	}
}

// isEngineFault reports whether a capture has failed because of the engine, and not because of the object store or a concurrent deletion.
func isEngineFault(err error) bool {
	return err != nil && !isOutage(err) && !errors.Is(err, errFileGone) && !errors.Is(err, kafka.ErrUnknownTopic)
}

func (w *Writer) compressChanges() {
	for {
		select {
		case <-w.changes.filled:
			w.changes.compressClosed()
		case <-w.working.Done():
			return
		}
	}
}

// sendHeartbeats appends a heartbeat whenever no other increment has renewed the assurance for a while, until the writer ends.
func (w *Writer) sendHeartbeats() {
	for w.ctx.Err() == nil {
		interval := w.lease() / heartbeatsPerLease
		age, _ := w.assurance.age()
		switch {
		case age < interval:
			chans.Sleep(w.ctx, interval-age)
		case w.o.Sync && !w.health.canCapture():
			// Nothing can be acknowledged here, so a standby should take over.
			chans.Sleep(w.ctx, w.o.Lease/handoverPolls)
			_ = w.fenceIfTaken(0)
		default:
			_ = w.heartbeat(interval) // it fails only once the writer has ended
		}
	}
}

// awaitHandover looks for a standby's request until there is one.
func (w *Writer) awaitHandover() {
	if !w.awaitClaim() {
		return
	}
	for {
		chans.Sleep(w.working, w.o.Lease/handoverPolls)
		request, err := w.readHandover()
		if w.working.Err() != nil {
			return
		}
		if err != nil { // most often fs.ErrNotExist; the heartbeats report an object store that fails
			continue
		}
		if request.Rank > w.o.Rank && w.catchUp() {
			if request.Rank == rankOfRewind {
				w.o.Logger.Warn("closing, because the remote copy is being rewound")
			} else {
				w.o.Logger.Info("handing over to a standby of higher rank", "rank", request.Rank)
			}
			w.successor.Store(&request.Rank)
			close(w.asked)
			return
		}
	}
}

// catchUpTime is how soon the object store must have all writes for the copy to count as caught up. The last capture then has only
// the writes of that time to send.
const catchUpTime = 10 * time.Second

// catchUp waits until Release is likely to succeed, since the successor never gets what the copy lacks. It reports false
// if the work ends first.
func (w *Writer) catchUp() bool {
	for isFirst := true; ; isFirst = false {
		if w.o.Sync && !w.health.canCapture() {
			return true // the copy has all that was acknowledged, and only the successor can continue
		}
		barrier := w.Barrier()
		chans.Signal(w.hurry)
		ctx, cancel := context.WithTimeout(w.working, catchUpTime)
		err := w.Wait(ctx, barrier)
		cancel()
		if err == nil || w.working.Err() != nil {
			return err == nil
		}
		if isFirst {
			m := w.Metrics()
			cause := cmp.Or(m.Err, errors.New("an upload is under way"))
			w.o.Logger.Warn("the handover waits until the remote copy has caught up", "lag", m.Lag, "cause", cause)
		}
	}
}

func (w *Writer) readHandover() (request handover, err error) {
	name := handoverName(w.term)
	object, err := w.client.get(w.working, shortRetries, name)
	if err == nil {
		request, err = decodeJSON[handover](name, object, kindHandover)
	}
	if isUnreadable(err) && w.isListed(name) { // only a standby of higher rank creates this name
		return handover{Rank: w.o.Rank + 1}, nil
	}
	return request, err
}

func (w *Writer) isListed(name string) bool {
	found, _ := w.client.list(w.working, shortRetries, name, "", "") // after an error, the caller looks again later
	return len(found) > 0
}

// Abandon ends the writer as a kill would, and waits for its goroutines. A second call does nothing.
func (w *Writer) Abandon() {
	w.end(kafka.ErrClosed)
	w.workers.Wait()
	w.heartbeats.Wait()
	w.assurance.end() // an increment that was on its way may have renewed it
}

// end stops all requests, and fails all waits.
func (w *Writer) end(cause error) {
	w.cancel(cause)
	w.Progress.end(cause)
	w.assurance.end()
}

// changeLineage stores a change of the directory's lineage, durably. A directory gets one with its first capture.
func (w *Writer) changeLineage(change func(*meta.Lineage)) error {
	w.lineage.Lock()
	defer w.lineage.Unlock()
	lineage, err := w.src.Store().Lineage()
	if err != nil && !errors.Is(err, kafka.ErrCorrupt) { // the next capture replaces a damaged one
		return err
	}
	change(&lineage)
	if lineage.Prepared.Run == "" {
		return nil
	}
	return w.src.Store().SetLineage(lineage)
}

// noteInLineage is changeLineage for facts that only an Open during an outage needs. It logs a failure instead of returning it.
func (w *Writer) noteInLineage(what string, change func(*meta.Lineage)) {
	if err := w.changeLineage(change); err != nil {
		w.o.Logger.Warn("cannot note in the directory "+what, "error", err)
	}
}
