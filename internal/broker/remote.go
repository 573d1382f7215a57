package broker

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"iter"
	"sync"

	"github.com/runnelmq/runnel/internal/copies/backup"
	"github.com/runnelmq/runnel/internal/copies/replica"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/log"
)

// Remote is a broker's remote copy. Its methods also work on a broker that has none.
type Remote struct {
	b         *Broker
	writer    *replica.Writer // nil without Options.Remote
	syncs     bool
	assurance struct {
		sync.Mutex
		ctx context.Context // ends when replica.Writer.IsAssured turns false; only set if syncs
		end context.CancelCauseFunc

		ready   context.Context // see WhileReady
		unready context.CancelCauseFunc
	}
}

// Writer returns the writer of the copy, or nil.
func (r *Remote) Writer() *replica.Writer { return r.writer }

// Abandon stops all requests to the object store, as a kill would.
func (r *Remote) Abandon() {
	if r.writer != nil {
		r.writer.Abandon()
	}
}

// acquire brings the locked directory up to date with the copy, and waits until this broker may write to both.
func (r *Remote) acquire(ctx context.Context, isDirNew bool) (err error) {
	o := &r.b.o
	replica.RemovePins(o.dataDir())
	if o.Remote == nil {
		return nil
	}
	r.writer, err = replica.Acquire(ctx, replica.Options{
		Settings: *o.Remote, Dir: o.dataDir(), Logger: o.Logger, Now: r.b.clock.millis, Asleep: r.b.clock.timeAsleep,
		MinFree: o.MinFree, LockTimeout: o.LockTimeout, IsDirNew: isDirNew, ReadLineage: o.readLineage, View: o.journalView,
	})
	r.syncs = err == nil && o.Remote.Sync
	return err
}

func (o *Options) isDirMissing() bool {
	_, err := o.FS.Stat(o.Dir)
	return errors.Is(err, fs.ErrNotExist)
}

// journalView returns the file system as recovery would leave the directory's files.
func (o *Options) journalView() (vfs.FS, error) {
	dir := o.dataDir().WithStagedParts()
	id, err := dir.Journal()
	if err != nil || id == 0 {
		return dir.FS, err
	}
	replay, err := ReadJournal(dir, id)
	if err != nil {
		return nil, err
	}
	return replay.View()
}

// readLineage reads a copy of the metadata store. Opening the original would change it.
func (o *Options) readLineage() (l meta.Lineage, err error) {
	view, err := o.journalView()
	if err != nil {
		return l, err
	}

	memory := vfs.NewMemory()
	defer func() { err = errors.Join(err, memory.Close()) }()
	source := Options{FS: view, Dir: o.Dir, Logger: o.Logger, staged: o.dataDir().WithStagedParts().Staged}
	store, err := source.openCopyOfMeta(memory, dirCopy, nil)
	if err != nil {
		return l, err
	}
	l, err = store.Lineage()
	return l, errors.Join(err, store.Close())
}

func (r *Remote) recorder() meta.Recorder {
	if r.writer == nil {
		return nil
	}
	return r.writer.Recorder()
}

// rewritten returns the value for log.Options.Rewritten, which uploads a rewritten segment before it is swapped in. It is nil without a
// remote copy.
func (r *Remote) rewritten() func(log.ImageFile) (done func()) {
	if r.writer == nil {
		return nil
	}
	return func(f log.ImageFile) func() { return r.writer.UploadAhead(r.b.cleaner.ctx, f) }
}

func (r *Remote) start() {
	if r.syncs {
		r.onAssuranceChange(true)
		r.writer.OnAssuranceChange(r.onAssuranceChange)
	}
	if r.writer != nil {
		r.writer.Start(remoteSource{backupSource{r.b}})
	} else if lineage, _ := r.b.meta.Lineage(); lineage.Prepared.Run != "" { // damage has been reported already
		r.b.o.Logger.Warn("the directory has a remote copy, but opens without it; another instance may be writing there, and the copy "+
			"gets no changes until the next start with it", "dir", r.b.o.Dir)
	}
}

// release sends the last changes to the remote copy, if there is one, so that a standby can take over at once; see
// replica.Writer.Release.
func (r *Remote) release(closeLogs func() error) error {
	if r.writer == nil {
		return nil
	}
	return r.writer.Release(r.b.o.CloseTimeout, closeLogs)
}

// remoteSource implements replica.Source. Close waits for the writer, which therefore needs no beginCall.
type remoteSource struct{ backupSource }

func (s remoteSource) Store() *meta.Store { return s.b.meta }

func (s remoteSource) CheckLogs(ctx context.Context) error {
	if err := errors.Join(s.b.meta.Err(), s.OpenLogs(ctx)); err != nil {
		return err
	}
	for l := range s.backupSource.Logs() {
		if err := l.Err(); err != nil {
			return err
		}
	}
	for _, d := range s.b.cleanup.pending() {
		if d.inDoubt.Load() {
			return fmt.Errorf("%w: the deletion of topic %s is not stored yet", kafka.ErrMetaFailed, d.topic.Name)
		}
	}
	return nil
}

func (s remoteSource) Logs() iter.Seq[replica.Log] { return remoteLogs(s.backupSource.Logs()) }

func (s remoteSource) TryPause(fn func(logs iter.Seq[replica.Log])) {
	s.backupSource.TryPause(func(logs iter.Seq[backup.Log]) { fn(remoteLogs(logs)) })
}

func remoteLogs(logs iter.Seq[backup.Log]) iter.Seq[replica.Log] {
	return func(yield func(replica.Log) bool) {
		for l := range logs {
			if !yield(remoteLog{l.(backupLog)}) {
				return
			}
		}
	}
}

// remoteLog implements replica.Log.
type remoteLog struct{ backupLog }

func (f remoteLog) Stamp() log.Stamp { return f.l.Stamp() }
func (f remoteLog) Deleted() bool    { return f.p.t.Deleted() }

func (f remoteLog) FindDamage(ctx context.Context) (damage error) {
	err := f.verify(ctx, func(d *kafka.CorruptError) {
		if damage == nil && f.losesRecords(d) {
			damage = d
		}
	})
	if f.Deleted() {
		return nil
	}
	return errors.Join(damage, err)
}
