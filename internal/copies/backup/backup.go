package backup

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"time"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// Options configures Run; see stream.BackupOptions.
type Options struct {
	FS       vfs.FS // of Dir; nil: the source's
	Dir      string
	Rate     int64 // bytes a second; 0: no limit
	NoLinks  bool
	Reread   bool
	Restore  bool // Dir becomes a data directory, and must not hold a backup
	Progress func(verifying bool, done, total int64)
}

// Info describes a finished backup or restore. Users see it as stream.BackupInfo.
type Info struct {
	Time                   time.Time
	Topics, Partitions     int
	Copied, Linked, Reused int64
	Metadata               int64
}

// job is one call of Run.
type job struct {
	ctx     context.Context
	options Options
	src     Source
	dst     destination
	info    Info

	isDirNew bool // this job has made the destination

	logs   map[meta.PartitionID]*capturedLog
	pinned int // files so far

	list  fileList  // of the staged files
	older *fileList // of the backup that is updated; nil if it has none

	limiter             vfs.RateLimiter
	keepFree            int64 // bytes of the destination's file system
	warnedOfPermissions bool

	// Progress goes from 0 to total twice: to copy, then to verify.
	verifying   bool
	done, total int64 // bytes
}

// Run copies the source, as it is at one instant, into o.Dir. The caller keeps the source open, and runs one backup of
// it at a time.
func Run(ctx context.Context, o Options, src Source) (Info, error) {
	j := &job{ctx: ctx, options: o, src: src, limiter: vfs.RateLimiter{Rate: o.Rate}}
	j.dst = destination{datadir.Dir{FS: o.FS, Path: o.Dir}}
	if o.FS == nil {
		j.dst.FS = src.WritableFS
		if vfs.IsDisk(j.dst.FS) { // it may be another disk, whose stalls and progress say nothing about the engine's
			j.dst.FS = vfs.NewDisk()
		}
	}
	err := j.run()
	return j.info, err
}

func (j *job) run() (err error) {
	if err := errors.Join(j.ctx.Err(), j.src.CheckUnchanged()); err != nil {
		return err
	}
	from, to := j.src.Dir, j.dst.Path
	if j.options.FS == nil && (vfs.Within(from.FS, to, from.Path) || vfs.Within(from.FS, from.Path, to)) {
		return refuseDestination("and the source %s lie in one another", from.Path)
	}
	runnel, err := datadir.ReadText(from.FS, from.Part(datadir.FileRunnel))
	if err != nil {
		return err
	}
	_, runnel = datadir.SplitJournal(runnel) // the copy has all bytes in their own files

	_, err = j.dst.FS.Stat(to)
	j.isDirNew = errors.Is(err, fs.ErrNotExist)
	lock, err := j.dst.lock(runnel, !j.options.Restore)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, lock.Close()) }()

	if err := j.stage(runnel); err != nil {
		_ = vfs.RemoveTree(j.dst.FS, j.dst.InStaging("")) // the next backup tries again
		if changed := j.src.CheckUnchanged(); errors.Is(changed, kafka.ErrLocked) {
			return changed // that explains missing files
		}
		return err
	}
	return j.dst.commit()
}

// stage fills the staging directory durably, and verifies it. runnel is the text of RUNNEL.
func (j *job) stage(runnel string) error {
	privacy := j.privacyOf(j.src.Dir.Path)
	if j.isDirNew { // other programs may depend on the mode of a directory that exists, and each part in it is restricted too
		j.restrict(j.dst.Path, privacy)
	}
	if err := j.dst.prepare(); err != nil {
		return err
	}
	j.restrict(j.dst.InStaging(""), vfs.OwnerOnly) // no one may open a file before it has its permissions
	j.restrict(j.dst.InStaging(datadir.Topics), privacy.And(j.privacyOf(j.src.Dir.Part(datadir.Topics))))

	j.older, _ = readList(j.dst.Dir) // without it, all files are compared
	j.list.files = map[string]listedFile{}
	if err := errors.Join(j.copyState(), j.src.CheckUnchanged()); err != nil {
		return err
	}

	privacy = privacy.And(j.privacyOf(j.src.Dir.Part(datadir.FileRunnel)))
	if !j.options.Restore {
		if err := j.dst.writeList(&j.list, j.info.Time); err != nil {
			return err
		}
		j.restrict(j.dst.InStaging(datadir.FileBackup), privacy)
	}
	if j.src.Store.HasRaisedFormat() { // it may have risen between the reading of RUNNEL and the capture
		runnel = datadir.Raised(runnel)
	}
	staged := datadir.Dir{FS: j.dst.FS, Path: j.dst.InStaging("")}
	if err := staged.ReplaceRunnel(runnel); err != nil {
		return err
	}
	j.restrict(j.dst.InStaging(datadir.FileRunnel), privacy)
	j.restrict(j.dst.Join(datadir.FileLock), privacy)
	j.warnOfLockedOutGroup()

	return j.verify(staged)
}

// copyState captures the source, and stages its store and its logs.
func (j *job) copyState() error {
	defer j.unpin()
	if err := j.findReserve(); err != nil {
		return err
	}

	snap, err := j.capture()
	if err != nil {
		return err
	}
	logs, err := j.stageMeta(snap)
	if err := errors.Join(err, snap.Close()); err != nil {
		return fmt.Errorf("write the metadata: %w", err)
	}

	for _, c := range logs {
		if c.err != nil {
			return c.err
		}
		j.total += c.bytes
	}
	for _, c := range logs {
		if err := j.copyLog(c); err != nil {
			return err
		}
	}

	if err := j.checkSourceList(); err != nil {
		return err
	}
	return j.dst.FS.SyncDir(j.dst.InStaging(datadir.Topics))
}

// advance reports n more bytes as done.
func (j *job) advance(n int64) {
	j.done += n
	if j.options.Progress != nil {
		j.options.Progress(j.verifying, j.done, j.total)
	}
}

// throttle waits as the rate limit requires after n bytes. It returns an error once the backup is cancelled.
func (j *job) throttle(n int) error { return errors.Join(j.limiter.Wait(j.ctx, n), j.ctx.Err()) }

// findReserve decides how much space the backup leaves. On the engine's file system, it must fail before appends do.
func (j *job) findReserve() error {
	_, srcSize, srcErr := j.src.Dir.FS.Free(j.src.Dir.Path)
	_, dstSize, dstErr := j.dst.FS.Free(j.dst.Path)
	if srcSize == dstSize && !j.src.ReadOnly { // two file systems of one size only cost the reserve
		j.keepFree = 2 * j.src.MinFree
	}
	return errors.Join(srcErr, dstErr, j.checkSpace(0))
}

// checkSpace returns vfs.ErrNoSpace unless need bytes fit beside the reserve.
func (j *job) checkSpace(need int64) error {
	free, _, err := j.dst.FS.Free(j.dst.Path)
	if err == nil && free-need < j.keepFree {
		return fmt.Errorf("%w: %d bytes are free, the next file needs %d, and %d are kept for the engine",
			vfs.ErrNoSpace, free, need, j.keepFree)
	}
	return err
}

// privacyOf returns how private these files and directories of the source are.
func (j *job) privacyOf(names ...string) vfs.Privacy { return vfs.PrivacyOf(j.src.Dir.FS, names...) }

// restrict makes a file or directory of the destination as private as its original. Some file systems cannot.
func (j *job) restrict(name string, p vfs.Privacy) {
	err := vfs.Restrict(j.dst.FS, name, p)
	if err != nil && !j.warnedOfPermissions {
		j.warnedOfPermissions = true
		j.src.Logger.Warn("cannot make the backup as private as its source", "dir", j.dst.Path, "error", err)
	}
}

// warnOfLockedOutGroup warns if the destination is shared with a group, as with an agent that uploads it, and that group cannot read the
// staged copy.
func (j *job) warnOfLockedOutGroup() {
	parts := []string{j.dst.InStaging(datadir.FileRunnel), j.dst.InStaging(datadir.Meta), j.dst.InStaging(datadir.Topics)}
	logs, _ := j.dst.FS.List(j.dst.InStaging(datadir.Topics)) // the backup fails by itself if it cannot read them
	for _, log := range logs {
		parts = append(parts, path.Join(j.dst.InStaging(datadir.Topics), log.Name))
	}
	if !j.isDirNew && vfs.LocksOutGroup(j.dst.FS, j.dst.Path, parts...) {
		j.src.Logger.Warn("the directory's group cannot read the copy, which is as private as its source; to let it, give all files of "+
			"the source that group, make the directories of both setgid, and back up into an empty one", "dir", j.dst.Path, "source", j.src.Dir.Path)
	}
}
