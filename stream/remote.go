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

// Remote configures a continuous copy of an engine in an object store. The copy has records, offsets, transactions and jobs
// of one instant. Open restores it into an empty directory, and only one instance at a time can write to it. See OpenContext.
type Remote struct {
	// Store holds the copy, and nothing of another engine. It is required. See package remote/bucket for S3.
	Store remote.Store
	// Name names the service, in up to 255 bytes. The copy keeps it, and Open refuses an instance with another name or none. With
	// a name, Open also refuses an empty store if the directory belongs to a copy, as it does after a mistake in the prefix.
	// Without one it only warns of that.
	Name string
	// Move lets a directory that belongs to a copy begin a new one in an empty store. Stop the other instances first, and set it for
	// one start only.
	Move bool
	// Sync makes each call that promises durability wait until the store has its effect, so that nothing acknowledged is
	// lost with the machine. While the store is out of reach, those calls wait and jobs stop. Without Sync no call waits,
	// and the loss of the machine costs the last Interval and one upload.
	//
	// A call that gives up the wait returns ErrOutcomeUnknown. Reads do not wait, nor do automatic commits, the accepts
	// of Queue.Run, and the skipping of damage. When the store has been silent for four fifths of the Lease, handlers'
	// contexts end with a cause that matches ErrLeaseLost, and their jobs go back without using an attempt.
	Sync bool
	// Interval is the least time between two uploads of changes; 0: 1 s, or 100 ms with Sync. Each is a request that the
	// store may charge for. An engine without changes only sends a heartbeat.
	Interval time.Duration
	// Keep is how far back RestoreRemote can go; 0: 24 h; at least 1 h. Deleted records stay in the store for up to a day
	// longer.
	Keep time.Duration
	// Lease is how long a standby waits for a silent writer before it takes over; 0: 30 s; from 1 s to 24 h.
	Lease time.Duration
	// Rank orders instances, for example by the time of their deploy. A standby asks a writer of lower rank to close, once
	// it has caught up. Instances of equal rank never ask each other.
	//
	// For a minute after a handover, the new writer is on probation: if it dies, a standby of lower rank takes over after 5 s. That
	// rank then waits 2 minutes before it asks again, and four times as long after each further failure.
	Rank int64
	// AutoRank sets Rank to the time at which the directory was first opened with it, in seconds since 1970. Use it where each deploy
	// starts with an empty directory, and a restart keeps its own, as a pod does. The newest instance then takes over.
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
	// Lag is the time since the last instant of which the store is known to have everything. While all is well it stays
	// below Remote.Interval and one upload, also in an idle engine.
	Lag time.Duration
	// Err is why the copy does not advance, why it cannot be restored, why its old objects are not removed, or why its new objects
	// lack the KMS key that Google was asked for. It is nil once that works again.
	Err error
	// Errors counts the requests and the readings of the engine that have failed.
	Errors int64
	// The calls of each method of the Store, and the bytes of the objects in them.
	Creates, Gets, Lists, Deletes int64
	SentBytes, ReceivedBytes      int64
	// Damaged counts the objects of the copy that were found missing, archived or damaged. The engine sends their contents again.
	Damaged int64
	// Standbys is the number of instances that follow the copy. SilentStandbys counts those that have not been heard for three times
	// Remote.Lease, for an hour. Standbys of release 4 are in neither.
	Standbys, SilentStandbys int
}

func (e *Engine) remoteMetrics() *RemoteMetrics {
	writer := e.b.Remote.Writer()
	if writer == nil {
		return nil
	}
	return new(RemoteMetrics(writer.Metrics()))
}

// WaitRemote waits until the store has all that the engine had written before the call. Records that a producer still
// buffers are not written yet: flush it first. With an engine that has Remote.Sync, it adds the records of AcksWritten.
//
// Errors: ErrInvalidConfig without Options.Remote; ErrClosed, also if another instance has taken over; ctx's.
func (e *Engine) WaitRemote(ctx context.Context) error {
	writer := e.b.Remote.Writer()
	if writer == nil {
		return fmt.Errorf("%w: the engine has no Options.Remote", kafka.ErrInvalidConfig)
	}
	return e.b.Remote.Wait(usercode.OrBackground(ctx), writer.Barrier())
}

// confirm ends a call whose change is durable unless it has failed with err. With Remote.Sync, it waits until the store has
// the change.
func (e *Engine) confirm(ctx context.Context, err error) error {
	// A caller that repeats a call takes these errors for the success of the first.
	isDone := errors.Is(err, kafka.ErrTopicExists) || errors.Is(err, kafka.ErrUnknownTopic) || errors.Is(err, kafka.ErrUnknownGroup)
	if err != nil && !isDone {
		return err
	}
	return cmp.Or(e.b.Remote.Await(ctx), err)
}

// confirmCount is confirm for a call that may have changed some jobs before its error.
func (e *Engine) confirmCount(ctx context.Context, changed int64, err error) (int, error) {
	if err == nil || changed > 0 {
		err = cmp.Or(e.b.Remote.Await(ctx), err)
	}
	return int(changed), err
}

// limitClose returns the context for the end of a client. An outage must not keep a program with Remote.Sync from stopping,
// so that gives up after Options.CloseTimeout.
func (e *Engine) limitClose(ctx context.Context) (context.Context, context.CancelFunc) {
	if !e.b.Remote.Syncs() {
		return ctx, func() {}
	}
	return context.WithTimeoutCause(ctx, e.o.CloseTimeout, errCloseTimeout)
}

// confirmClose is confirm within limitClose.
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

// errIfUnreleased returns an error if the engine has closed itself for an instance that may lack its last changes.
func (e *Engine) errIfUnreleased() error {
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

// stopHandlers ends the jobs of a fenced engine without a drain, since they run on the new writer too.
func (e *Engine) stopHandlers() {
	e.mu.Lock()
	clients := slices.Collect(maps.Keys(e.mu.clients))
	e.mu.Unlock()
	for _, q := range clientsOfType[*queueClient](clients) {
		q.life.Abort()
	}
}

// RestoreRemote creates the data directory dir from the remote copy in a store, as the engine was at the given time by its
// own clock. The zero time means the newest state. It only reads the store, so the engine may be running. dir must be
// missing, empty, or left by an interrupted restore. Of the options it uses Rate and Progress. Each byte is compared with
// the checksum that the engine gave it.
//
// The result is like a restored backup. Only its owner can read it, unless dir has existed and keeps other users out itself.
// To go on from an earlier time with a remote copy, give it an empty prefix and Remote.Move, or run 'runnel remote rewind' instead.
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
