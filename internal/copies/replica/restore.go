package replica

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/runnelmq/runnel/internal/copies/backup"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/datadir"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/stream/remote"
)

// RestoreOptions configures RestoreTo.
type RestoreOptions struct {
	Store    remote.Store
	Dir      datadir.Dir
	At       time.Time               // zero: the newest state
	Rate     int64                   // bytes a second; 0: no limit
	Progress func(done, total int64) // bytes; it may be nil
	Logger   *slog.Logger            // it may be nil
}

// Restored describes a finished restore.
type Restored struct {
	Time               time.Time // of the state
	Topics, Partitions int
	Bytes, Metadata    int64 // of the logs' files, and of the metadata as the object store has it
}

var errEmptyStore = fmt.Errorf("%w: the store has no remote copy under this prefix", kafka.ErrInvalidConfig)

// RestoreTo creates a data directory from a copy, and only reads the object store. See stream.RestoreRemote.
func RestoreTo(ctx context.Context, o RestoreOptions) (Restored, error) {
	f := &follower{client: &client{objects: o.Store}}
	if !o.At.IsZero() {
		f.until = max(kafka.Millis(o.At), 1)
	}
	for {
		restored, err := restore(ctx, o, f)
		if !f.isOvertaken(ctx, err) {
			return restored, classify(ctx, err)
		}
		if o.Logger != nil {
			o.Logger.Warn("starting again from a newer base of the remote copy", "cause", err)
		}
	}
}

func restore(ctx context.Context, o RestoreOptions, f *follower) (r Restored, err error) {
	if err := f.open(ctx); err != nil {
		return r, err
	}
	head := &f.head
	switch {
	case head.Number == 0:
		return r, errEmptyStore
	case head.Incomplete && f.stopped:
		return r, fmt.Errorf("%w: the first upload was not finished at %s", kafka.ErrInvalidConfig, formatTime(f.until))
	case head.Incomplete:
		return r, errIncomplete
	}

	_, missing := o.Dir.FS.Stat(o.Dir.Path)
	lock, err := backup.LockForRestore(o.Dir)
	if err != nil {
		return r, err
	}
	defer func() { err = errors.Join(err, lock.Close()) }()
	d := &download{dir: o.Dir, isDirNew: missing != nil, from: f, limiter: vfs.RateLimiter{Rate: o.Rate}, progress: o.Progress}
	defer d.abandon()
	if err := d.resume(ctx); err != nil {
		return r, err
	}
	if err := d.catchUp(ctx); err != nil {
		return r, err
	}

	r = Restored{Time: time.UnixMilli(head.AsOf), Bytes: d.fileBytes, Metadata: d.metadataBytes}
	topics, err := d.store.Topics()
	if err != nil {
		return r, err
	}
	r.Topics = len(topics)
	for _, t := range topics {
		r.Partitions += t.Partitions
	}
	how := meta.Download{Outdated: head.Version != meta.Version{}, Time: r.Time}
	lineage := meta.Lineage{Chain: head.Chain, Origin: head.Version, Rewound: f.stopped}
	_, err = d.finish(head, f.manifest, how, lineage)
	return r, err
}
