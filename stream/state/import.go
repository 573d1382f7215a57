package state

import (
	"context"
	"io"
	"log/slog"
	"time"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/repair"
	"github.com/runnelmq/runnel/stream"
)

// ImportOptions configures Import. The zero value imports a whole export into a name that has no state.
type ImportOptions struct {
	// Drop leaves out the tables, windows, timers and joins of these names. A name that the file lacks is an error, except with Recompute.
	Drop []string
	// Recompute leaves out the positions and the clock. The processor then handles its inputs again from their oldest records, and
	// repeats its output. Each table, window, timer and join that has entries must be named: in Keep if only Update writes it, and in
	// Drop if the handlers compute it.
	Recompute bool
	Keep      []string
	// AllowReturned lets Recompute go ahead although the processor has made dead letters. One that was produced to its input again is
	// there twice, and counts twice if the original succeeds too. A handler can tell the copy by its header __dlq.errors.offset.
	AllowReturned bool
	// Table says that the file is no export, but has only lines such as {"key":"ann","value":12}, for the table of this name. A line
	// can name another "table". A key expires only if its line has a time as "due".
	Table string

	// ResetClock lets the clock begin again with the next record. Clock, unless it is zero, sets it to that time instead. Both undo a
	// Drain, and forget which windows have closed, so those can open and close again. Due times stay as they are.
	ResetClock bool
	Clock      time.Time

	// Shards is the number of shards that the state gets, a multiple of those in the export; 0: as many as the export has, or for a plain
	// file as the name has. Each new shard inherits the clock of the one whose keys it gets. Each input needs a multiple of Shards partitions.
	// With Recompute it may also be 1, once the old state is deleted.
	Shards int
	// For a split, each table, window, timer and join that has entries must be named in one of these. An entry goes to the shard of its
	// whole key, or of the first part of its Key. Copy is for a table whose keys do not tell their shard, such as the ids that were seen.
	// Only with a new clock can an entry go to a shard that does not come from its own.
	ByKey, ByFirstPart, Copy []string
	// Partitioner is the program's Config.Partitioner.
	Partitioner stream.Partitioner
	// AllowMisplaced lets a split go ahead although unread records have no key, or lie in the partitions of other shards.
	AllowMisplaced bool

	// Replace lets the file take the place of all state that the name has. It must be an export of that state, which may be edited.
	Replace bool
	// Force imports an export that its processor has passed since, and with Replace any file. What Update has written since is lost,
	// and output repeats.
	Force bool
	// DryRun makes all checks, and changes nothing.
	DryRun bool
	// Logger gets the notes of the report as warnings; nil: slog.Default.
	Logger *slog.Logger
}

// ImportReport says what Import has written, or would write.
type ImportReport struct {
	// Entries counts the keys of tables, the open windows and the timers. Dropped counts those that the options have left out.
	Entries int64
	Dropped int64
	// Positions counts the partitions in which the processor continues where the export was made.
	Positions int
	// Notes are sentences on what is left to do, or may surprise, such as that the source should be deleted.
	Notes []string
}

// Import makes a file from Export the state of a processor, and replaces the offsets of its group. All instances of that processor
// and of the exported one must be stopped, except for readers. After a rename, delete the old name's group and its topic
// _runnel_state.<Name>. See [the guide to repairs].
//
// The whole file is checked in os.TempDir before anything changes, so its size does not matter to the memory. No instance and no reader
// sees a part of it. If the call is killed, or fails while it writes, the name has no usable state until the call is repeated.
//
// These errors change nothing: stream.ErrInvalidRecord, with the line's number, for a file that is cut or has a bad line;
// stream.ErrUnsupported for the export of a later release; stream.ErrGroupNotEmpty; ErrImportConflict; stream.ErrInvalidConfig; those of r.
//
// [the guide to repairs]: https://github.com/runnelmq/runnel/blob/main/docs/guides/repair.md
func Import(ctx context.Context, c stream.Client, name string, r io.Reader, o ImportOptions) (ImportReport, error) {
	if usercode.IsNil(c) || r == nil {
		return ImportReport{}, fault.Invalid("the client or the reader is nil")
	}
	o.Logger = client.LoggerOrDefault(o.Logger).With("processor", name)
	report, err := repair.Import(usercode.OrBackground(ctx), c, name, r, repair.Options(o), nil)
	for _, note := range report.Notes {
		o.Logger.Warn("the import has a note", "note", note)
	}
	return ImportReport(report), err
}
