package stream

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"time"
	"unicode/utf8"

	"github.com/runnelmq/runnel/internal/base/hidden"
	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/copies/replica"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/stream/remote"
)

// Remote configures a continuous copy of an engine in an object store. The copy is always consistent: its records, offsets,
// transactions and jobs are from the same instant. Open restores it into an empty directory, and only one instance at a time can
// write to it. See OpenContext.
//
// # When the store refuses requests
//
// If the store starts to refuse a setting, as when a KMS key is disabled, the writer sets runnel_remote_failing at its next upload.
// It keeps retrying, and catches up when the cause is gone. Google's KMS keys are an exception; see bucket.Open.
//
// A standby also keeps retrying, and sets runnel_standby_failing. But it stops with an error if it loses a permission, if the bucket
// is gone or in another region, or if it no longer trusts the store's certificate.
//
// Throttling, timeouts, uploads that are damaged in transit, and a proxy's status 400 without an error code do not count as refusals.
// Runnel treats them as an outage of the store.
//
// # When objects are lost
//
// The writer checks its copy while it runs, and uploads the contents of lost objects again.
//
//   - If the prefix was emptied, the writer notices that within a Lease.
//   - If an object is missing, or a lifecycle rule has archived it, the writer notices that within an hour.
//   - If an object has damaged bytes, the writer notices that when the object is in a sample that the writer reads, or when a standby
//     reads it.
//   - If Intelligent-Tiering has moved an object to an archive tier, the writer notices that within a day of running.
//
// The last case takes longer because a listing does not show those tiers. The writer has to send a HEAD request for each object in
// Intelligent-Tiering that is large and old enough to be archived. With up to 100 such objects, it checks all of them each hour. With
// more, it spreads the checks over up to a day. As soon as it finds one archived object, it checks all the others.
type Remote struct {
	// Store holds the copy. It is required, and must not be shared with another engine. See package remote/bucket for S3.
	Store remote.Store
	// Name names the service, in up to 255 bytes. The name is stored in the copy, and Open refuses an instance with a different
	// name or none.
	Name string
	// Move lets a directory that already belongs to a copy start a new copy in an empty store. Without it, Open takes that for a
	// mistyped prefix, and returns ErrInvalidConfig. Stop the other instances first, and set it for one start only.
	Move bool
	// Sync makes each call that promises durability wait until the store has its effect, so that nothing acknowledged is lost
	// with the machine. While the store is unreachable, those calls wait and jobs stop. Without Sync no call waits, and losing
	// the machine loses the changes of the last Interval plus the time of one upload.
	//
	// A call that stops waiting returns ErrOutcomeUnknown. Reads do not wait, nor do automatic commits, the accepts of Queue.Run,
	// and the skipping of damage. When the store has been silent for four fifths of the Lease, handlers' contexts end with a
	// cause that matches ErrLeaseLost, and their jobs go back to the queue without using an attempt.
	Sync bool
	// Interval is the minimum time between two uploads of changes. The default is 1 s, or 100 ms with Sync. Each upload is a
	// request that the store may charge for. An engine without changes only sends a heartbeat.
	Interval time.Duration
	// Keep is how far back RestoreRemote can go. The default is 24 h, and the minimum 1 h. Deleted records stay in the store for
	// up to a day longer.
	Keep time.Duration
	// Lease is how long a standby waits for a silent writer before it takes over. The default is 30 s, and it must be between 1 s
	// and 24 h.
	Lease time.Duration
	// Rank decides which instance should be the writer; use the time of the deploy, for example. Once a standby has caught up, it
	// asks a writer of lower rank to hand over. Instances of equal rank never ask each other.
	//
	// For a minute after a handover, the new writer is on probation: if it dies, a standby of lower rank takes over after 5 s.
	// Instances with the failed rank then wait 2 minutes before they ask again, and four times as long after each further
	// failure.
	//
	// So a release that crashes at its start costs only seconds. Even if it restarts at once, it waits, so that the old release can
	// take over. The wait before it asks again is at most 8 hours, and a fix with a new rank takes over without it.
	Rank int64
	// AutoRank sets Rank to the time at which the directory was first opened with AutoRank, in seconds since 1970. Use it where
	// each deploy starts with an empty directory, and a restart keeps the directory, as in a Kubernetes pod. The newest instance
	// then takes over.
	AutoRank bool
	// MustExist makes Open fail if both the store and the directory are empty, as they are after a mistake in the prefix.
	MustExist bool
	// Progress is called often while Open restores the directory, on the caller's goroutine. It may be nil.
	Progress func(BackupProgress)
}

// Defaults and limits of Remote.
const (
	defaultRemoteInterval     = time.Second
	defaultRemoteSyncInterval = 100 * time.Millisecond
	defaultRemoteKeep         = 24 * time.Hour
	minRemoteKeep             = replica.MinKeep
	defaultRemoteLease        = 30 * time.Second
	minRemoteLease            = time.Second
	maxRemoteName             = 255
)

func (r *Remote) validate() error {
	errs := []error{notNegative("Remote.Interval", r.Interval)}
	if r.Store == nil {
		errs = append(errs, fmt.Errorf("%w: Remote.Store is nil", kafka.ErrInvalidConfig))
	}
	if len(r.Name) > maxRemoteName || !utf8.ValidString(r.Name) {
		errs = append(errs, fmt.Errorf("%w: Remote.Name is not UTF-8 of up to %d bytes", kafka.ErrInvalidConfig, maxRemoteName))
	}
	if r.AutoRank && r.Rank != 0 {
		errs = append(errs, fmt.Errorf("%w: Remote.Rank and Remote.AutoRank are both set", kafka.ErrInvalidConfig))
	}
	if r.Keep != 0 && r.Keep < minRemoteKeep {
		errs = append(errs, fmt.Errorf("%w: Remote.Keep is less than %v", kafka.ErrInvalidConfig, minRemoteKeep))
	}
	if r.Lease != 0 && (r.Lease < minRemoteLease || r.Lease > replica.MaxLease) {
		errs = append(errs, fmt.Errorf("%w: Remote.Lease is not between %v and %v", kafka.ErrInvalidConfig,
			minRemoteLease, replica.MaxLease))
	}
	return errors.Join(errs...)
}

// remoteSettings returns Options.Remote with its defaults, or nil.
func (o *Options) remoteSettings() *replica.Settings {
	r := o.Remote
	if r == nil {
		return nil
	}
	inside := hidden.Of(o)
	s := &replica.Settings{
		Store: r.Store, Name: r.Name, Move: r.Move, Sync: r.Sync, Rank: r.Rank, AutoRank: r.AutoRank, MustExist: r.MustExist,
		IsWriterKilled: inside.IsWriterKilled, Rewinds: inside.Rewinds, OutlastsOutages: inside.OutlastsOutages,
		Report:   inside.ReportStandby,
		Interval: cmp.Or(r.Interval, defaultRemoteInterval),
		Keep:     cmp.Or(r.Keep, defaultRemoteKeep),
		Lease:    cmp.Or(r.Lease, defaultRemoteLease),
	}
	if r.Sync {
		s.Interval = cmp.Or(r.Interval, defaultRemoteSyncInterval)
	}
	if r.Progress != nil {
		s.Progress = func(done, total int64) {
			client.CallRecovering(o.Logger, func() { r.Progress(BackupProgress{Done: done, Total: total}) })
		}
	}
	return s
}

// RemoteMetrics describes the remote copy. Counters run from the start of Open.
type RemoteMetrics struct {
	// Lag is the time since the last instant up to which the store is known to have everything. Normally it stays below
	// Remote.Interval plus the time of one upload, even in an idle engine.
	Lag time.Duration
	// Err is the current problem with the copy, or nil. It says why the copy does not advance, cannot be restored or keeps its
	// old objects, or why new objects on Google Cloud Storage lack the configured KMS key.
	Err error
	// Errors counts the failed requests to the store, and the failed reads of the engine's own data.
	Errors int64
	// The calls of each method of the Store, and the bytes of the objects in them.
	Creates, Gets, Lists, Deletes int64
	SentBytes, ReceivedBytes      int64
	// Damaged counts the objects of the copy that were found missing, archived or damaged. The engine uploads their contents
	// again.
	Damaged int64
	// Standbys is the number of standbys that keep up with the copy. SilentStandbys counts those that have been silent for three
	// times Remote.Lease, and forgets each after an hour.
	Standbys, SilentStandbys int
}

func (e *Engine) remoteMetrics() *RemoteMetrics {
	writer := e.b.Remote.Writer()
	if writer == nil {
		return nil
	}
	return new(RemoteMetrics(writer.Metrics()))
}

// WaitRemote waits until the store has everything that the engine had written before the call. Records that a producer still
// buffers are not written yet: flush it first. With Remote.Sync, WaitRemote is still useful for records with AcksWritten, whose
// calls do not wait for the store.
//
// Errors: ErrInvalidConfig without Options.Remote; ErrClosed, also if another instance has taken over; ctx's.
func (e *Engine) WaitRemote(ctx context.Context) error {
	writer := e.b.Remote.Writer()
	if writer == nil {
		return fmt.Errorf("%w: the engine has no Options.Remote", kafka.ErrInvalidConfig)
	}
	return e.b.Remote.Wait(usercode.OrBackground(ctx), writer.Barrier())
}

// confirm waits, with Remote.Sync, until the store has the change that a call has just made durable. err is the call's own
// result: if the call has failed, confirm returns err without waiting.
func (e *Engine) confirm(ctx context.Context, err error) error {
	// These errors do wait, because a caller that repeats a call takes them as proof that the first call succeeded.
	isDone := errors.Is(err, kafka.ErrTopicExists) || errors.Is(err, kafka.ErrUnknownTopic) || errors.Is(err, kafka.ErrUnknownGroup)
	if err != nil && !isDone {
		return err
	}
	return cmp.Or(e.b.Remote.Await(ctx), err)
}

// confirmCount is like confirm, but also waits after an error if the call has changed some jobs. It returns their number.
func (e *Engine) confirmCount(ctx context.Context, changed int64, err error) (int, error) {
	if err == nil || changed > 0 {
		err = cmp.Or(e.b.Remote.Await(ctx), err)
	}
	return int(changed), err
}

// limitClose returns the context for closing a consumer or a queue. With Remote.Sync it ends after Options.CloseTimeout, so that
// an outage of the store cannot keep the program from stopping.
func (e *Engine) limitClose(ctx context.Context) (context.Context, context.CancelFunc) {
	if !e.b.Remote.Syncs() {
		return ctx, func() {}
	}
	return context.WithTimeoutCause(ctx, e.o.CloseTimeout, errCloseTimeout)
}

// confirmClose is like confirm, but waits for at most Options.CloseTimeout.
func (e *Engine) confirmClose(ctx context.Context, err error) error {
	ctx, cancel := e.limitClose(ctx)
	defer cancel()
	return e.confirm(ctx, err)
}

// isReplaced reports whether another instance has claimed the copy, or has asked for it. Calls may fail before isTakenOver is set.
func (e *Engine) isReplaced() bool {
	writer := e.b.Remote.Writer()
	return writer != nil && writer.IsReplaced()
}

// errIfNotHandedOver returns an error if the engine has closed itself for an instance that may lack its last changes.
func (e *Engine) errIfNotHandedOver() error {
	if e.isTakenOver.Load() && !e.b.Remote.Writer().HasReleased() {
		return fmt.Errorf("%w, and may lack the last changes of this one", replica.ErrFenced)
	}
	return nil
}

// closeWhenTakenOver closes the engine once another instance has claimed its copy, or has asked for it.
func (e *Engine) closeWhenTakenOver(writer *replica.Writer) {
	select {
	case <-e.closing:
		return
	case <-writer.Asked():
	case <-writer.Fenced():
	}
	e.isTakenOver.Store(true)
	if resign := hidden.Of(&e.o).Resign; resign != nil {
		resign()
		select {
		case <-e.closing:
		case <-writer.Fenced():
		case <-time.After(e.o.CloseTimeout):
		}
	}
	closed := make(chan error, 1)
	go func() { closed <- e.Close() }()

	var err error
	select {
	case err = <-closed:
	case <-writer.Fenced():
		e.stopHandlers()
		err = <-closed
	}
	if err != nil {
		e.o.Logger.Warn("closed for another instance", "error", err)
	}
	if e.o.Events.TakenOver != nil && !e.killed.Load() {
		e.o.Events.TakenOver(writer.HasReleased())
	}
}

// stopHandlers cancels the running handlers of a fenced engine without a drain, since their jobs run on the new writer too.
func (e *Engine) stopHandlers() {
	e.mu.Lock()
	clients := slices.Collect(maps.Keys(e.mu.clients))
	e.mu.Unlock()
	for _, q := range clientsOfType[*queueClient](clients) {
		q.life.Abort()
	}
}

// RestoreRemote creates the data directory dir from the remote copy in a store, as the engine was at the given time, according to
// the engine's clock. The zero time means the newest state. It only reads the store, so the engine may be running. dir must be
// missing, empty, or left by an interrupted restore. Of the options it uses Rate and Progress. Each byte is compared with the
// checksum that the engine gave it.
//
// The result is like a restored backup. Only its owner can read it, unless dir already existed and itself keeps other users out.
// To run the restored directory with a remote copy again, open it with an empty prefix and Remote.Move. To take the service and
// its existing copy back to an earlier time, run 'runnel remote rewind' instead.
//
// Errors: ErrInvalidConfig if dir holds something else, the store is empty, or the time lies before its history;
// ErrCorrupt for a damaged, archived or missing object, or a wrong key; ErrUnsupported for a newer format; ErrLocked if dir is in
// use; ErrDiskFull; ErrStorage with the store's error; ctx's.
func RestoreRemote(
	ctx context.Context, store remote.Store, dir string, at time.Time, o BackupOptions,
) (_ BackupInfo, err error) {
	if store == nil || dir == "" {
		return BackupInfo{}, fmt.Errorf("%w: the store is nil, or the directory path is empty", kafka.ErrInvalidConfig)
	}
	abs, err := filepath.Abs(dir)
	if err != nil {
		return BackupInfo{}, err
	}
	disk := vfs.NewDisk()
	defer func() { err = errors.Join(err, disk.Close()) }()

	to := replica.RestoreOptions{Store: store, Dir: datadir.Dir{FS: disk, Path: vfs.NameOf(abs)}, At: at, Rate: max(o.Rate, 0)}
	if o.Progress != nil {
		to.Progress = func(done, total int64) { o.Progress(BackupProgress{Done: done, Total: total}) }
	}
	r, err := replica.RestoreTo(usercode.OrBackground(ctx), to)
	if err != nil {
		return BackupInfo{}, fmt.Errorf("restore the remote copy to %s: %w", dir, err)
	}
	return BackupInfo{Time: r.Time, Topics: r.Topics, Partitions: r.Partitions, Copied: r.Bytes, Metadata: r.Metadata}, nil
}
