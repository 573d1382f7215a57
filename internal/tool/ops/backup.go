package ops

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"

	"github.com/runnelmq/runnel/stream"
)

// BackupRequest has the arguments of stream.Engine.BackupWith.
type BackupRequest struct {
	To          Text  `json:"to"`
	Rate        int64 `json:"rate,omitzero"`
	NoHardLinks bool  `json:"no_hard_links,omitzero"`
	Reread      bool  `json:"reread,omitzero"`
}

// Copied is the result of a backup or a restore; see stream.BackupInfo.
type Copied struct {
	To         Text  `json:"to"`
	Topics     int   `json:"topics"`
	Partitions int   `json:"partitions"`
	Copied     int64 `json:"copied_bytes"`
	Linked     int64 `json:"linked_bytes"`
	Reused     int64 `json:"reused_bytes"`
	Metadata   int64 `json:"metadata_bytes"`
}

// Backup makes or updates a backup.
var Backup = define("backup", ReadAll, backup)

func backup(ctx context.Context, e *stream.Engine, req BackupRequest, out Out[Copied]) error {
	if !filepath.IsAbs(string(req.To)) {
		return fmt.Errorf("%w: the destination %q is not an absolute path", stream.ErrInvalidConfig, req.To)
	}
	info, err := e.BackupWith(ctx, string(req.To), req.options(out))
	if err != nil {
		return err
	}
	return out.Send(req.result(info))
}

// Restore restores the backup in dir. It always runs in this process.
func Restore(ctx context.Context, dir string, req BackupRequest, o Observer) (Copied, error) {
	if err := CheckDir(dir, ReadAll); err != nil {
		return Copied{}, err
	}
	if err := req.checkOwner(); err != nil {
		return Copied{}, err
	}
	info, err := stream.Restore(ctx, dir, string(req.To), req.options(o))
	return req.result(info), err
}

// checkOwner applies CheckOwner to the destination, unless the destination does not exist yet.
func (req BackupRequest) checkOwner() error {
	if err := CheckOwner(string(req.To)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

func (req BackupRequest) options(o Observer) stream.BackupOptions {
	progress := func(p stream.BackupProgress) {
		what := "copying"
		if p.Verifying {
			what = "verifying"
		}
		o.Progress(Progress{What: what, Done: p.Done, Total: p.Total, Bytes: true})
	}
	return stream.BackupOptions{Rate: req.Rate, NoHardLinks: req.NoHardLinks, Reread: req.Reread, Progress: progress}
}

func (req BackupRequest) result(i stream.BackupInfo) Copied {
	return Copied{req.To, i.Topics, i.Partitions, i.Copied, i.Linked, i.Reused, i.Metadata}
}
