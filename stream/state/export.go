package state

import (
	"context"
	"io"
	"log/slog"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/processor/export"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/look"
	"github.com/runnelmq/runnel/stream"
)

// ExportOptions configures Export. The zero value is for a state that is intact.
type ExportOptions struct {
	// Cache takes the state from the Config.Dir of a stopped instance, after the state topic was damaged or deleted. If that has several
	// caches, such as <Name>.state and <Name>.kept, give the path of one. The cache is checked against its digest, and is not changed.
	//
	// With shards, copy one cache of each shard that has lost state into one directory. Shard 3 has <Name>@3.state, and shard 0
	// <Name>.state. A shard of which the directory has no cache is taken from the state topic, with a warning.
	Cache string
	// AcceptLoss exports what a damaged state topic still has. Keys may then be missing, have older values, or be back after a deletion.
	AcceptLoss bool
	// Logger gets warnings and the progress of a long load. Default: warnings go to slog.Default.
	Logger *slog.Logger
}

// Export writes the state of a processor at one committed instant as JSON Lines (Flink's savepoint), and changes nothing. The
// processor may be running. If it runs with c, its cache is read, and Erase waits meanwhile. Otherwise the state is first loaded into
// os.TempDir. The file has all shards, each at an instant of its own. See [the guide to repairs].
//
// After an error, w lacks the last line, so Import refuses it. Errors: stream.ErrUnknownTopic if there is no such processor;
// stream.ErrCorrupt; stream.ErrLocked if the Cache is in use; stream.ErrInvalidConfig; those of w and of ctx.
//
// [the guide to repairs]: https://github.com/runnelmq/runnel/blob/main/docs/guides/repair.md
func Export(ctx context.Context, c stream.Client, name string, w io.Writer, o ExportOptions) error {
	if usercode.IsNil(c) || w == nil {
		return fault.Invalid("the client or the writer is nil")
	}
	ctx = usercode.OrBackground(ctx)
	logger := client.LoggerOrDefault(o.Logger).With("processor", name)
	snapshot, err := look.Open(ctx, c, name, look.Options{Cache: o.Cache, AcceptLoss: o.AcceptLoss, Logger: logger})
	if err != nil {
		return err
	}
	defer snapshot.Close()
	return export.Write(ctx, w, snapshot, nil)
}
