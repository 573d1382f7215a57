package cluster

import (
	"context"
	"fmt"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/tool/move"
	"github.com/runnelmq/runnel/stream"
)

var (
	// ErrMoveConflict means that a topic on the cluster cannot become an exact copy: it has foreign records, has lost
	// some, or is the copy of another source. Repeating Move does not help. Deleting that topic starts it over, but
	// never delete one that another service uses.
	// At the switch, it also means that another service has the name of an outbox or of a recurring job.
	// With MoveOptions.FullQueues, it also means that the cluster has another queue of the same name.
	ErrMoveConflict = move.ErrConflict
	// ErrMoveBusy means that the engine was used during the switch, or has an open transaction or queue.
	ErrMoveBusy = move.ErrBusy
	// ErrMoveQueueLoss means that the switch was refused, because jobs would run early or twice on the cluster. The text
	// names each cause and its remedy. See MoveOptions.AcceptQueueLoss.
	ErrMoveQueueLoss = move.ErrQueueLoss
)

// MoveOptions configures Move. The zero value copies all topics, and does not switch.
type MoveOptions struct {
	// Topics limits the move to these topics, and to the offsets and sequences in them. Default: all. Also name those of
	// _runnel_outbox, _runnel_cron and _runnel_schedules.<Name> that the engine has; the switch notes each that is left out.
	Topics []string
	// Switch ends the move. It copies the rest, sets groups' offsets, queues' starts and named producers' sequences, and
	// turns on the topics' retention and compaction. Close the engine's producers, consumers and queues first. The engine
	// must not be read-only. Use the topics on the cluster only after Move has returned nil with Switch.
	Switch bool
	// SkipQueues leaves out the queues' starts, which need a cluster with share groups.
	SkipQueues bool
	// Compression is the codec of the batches on the cluster. Default: none, whatever the engine's batches have.
	Compression stream.Compression
	// Progress, if set, is called after each batch, one call at a time, on an unspecified goroutine. It counts the
	// engine's offsets. total grows while the engine is written to.
	Progress func(done, total int64)
	// AcceptQueueLoss switches even if a queue is paused, remembers ids, has scheduled, retrying or held jobs, has
	// finished or dead jobs behind an open one, has pending undos, or has open jobs with steps, signals, messages, relatives,
	// Replace or NotAfter. On the cluster, every job from the first open one on runs at once.
	AcceptQueueLoss bool
	// FullQueues has the switch move each queue whole: its settings, each job in its state, the ids and the history. The client
	// needs Options.FullQueues, and so does the program afterwards. All topics of a queue must switch together. It excludes
	// SkipQueues and AcceptQueueLoss. Without it, the queues become share groups.
	FullQueues bool
	// RenameOutboxes maps an outbox's Config.Name to the one that it gets on the cluster, where two services cannot share a name. It
	// applies when the switch adds _runnel_outbox; a repeat of a successful switch changes nothing. Then rename the outbox's tables, as
	// docs/operating/move.md shows, and start the program with the new name. No row is sent again.
	RenameOutboxes map[string]string
}

// MoveInfo is the result of Move. After an error only Copied, CopiedBytes and Notes are meaningful.
type MoveInfo struct {
	Topics, Partitions int
	// Records counts what all calls have copied and verified, from the engine's log starts on.
	Records int64
	// Copied and CopiedBytes count the records that this call wrote, and their size before compression.
	Copied, CopiedBytes int64
	// Behind counts the engine's offsets that remain to be copied. It is 0 after a switch.
	Behind int64
	// Groups, Queues and Producers count the consumer groups, queues and named producers that this call switched.
	Groups, Queues, Producers int
	// Notes are sentences for the operator on what differs on the cluster, and on what would stop a switch now.
	Notes []string
}

// Move copies an engine's topics and committed records to a cluster, reads them back and compares checksums. Records
// keep their partition, order, key, value, headers and timestamp, but not their offset. Jobs keep their Token and their key for the
// outbox's Once, unless the queues are skipped. client comes from Connect.
//
// The services of a cluster share the topics of the outbox and of package cron. The switch adds the last record of each key to them, and
// changes neither their settings nor the keys of other services. MoveInfo does not count them.
//
// Call it while the engine is in use, as often as needed: each call copies what is new, and returns when it has caught
// up or stops gaining. Then call it with MoveOptions.Switch. A call that fails or is killed can be repeated, and writes
// no record twice. The state is in the cluster's topic _runnel_move. See docs/operating/move.md.
//
// # Edge cases
//
//   - At the switch no transaction may be open, and the groups must have no members on the cluster. Their offsets replace those that the
//     cluster had in these topics. Transactional ids do not move.
//   - segment.bytes is raised if it is below 1 MiB or max.message.bytes. DeleteFinished is left out, with a note. With FullQueues the
//     queues delete the records that they have copied after 7 days instead, unless the topic sets retention.ms. They keep their jobs,
//     but consumer groups lose those records.
//   - A topic that is deleted during the move stays on the cluster. One with a delete.retention.ms of 0 is refused while the engine
//     compacts it. If the cluster refuses old or future timestamps, the error names the settings to raise.
//   - A partition is copied again if earlier calls have left out the header runnel.origin, because they skipped the queues, knew of none
//     or were of an earlier release. So call Move once before the switch. A running program of release 2 cannot say which topics have
//     queues. The same follows a failed switch after which the cluster's retention has removed records of a full queue.
//   - A Delivery that the program makes from a consumer's record does not keep its keys. A new job gets a moved one's key only if it has
//     that job's first offset and also its timestamp. If the target is a Runnel, that engine's own consumers see runnel.origin.
//
// In a full queue, a retrying job is due at the same time by the wall clock, and a remembered id lasts for the rest of its DedupWindow.
// A remote worker's job stays in work for one Lease, with the slot of its key. A finished job whose record was deleted before the copy
// has an offset of 2⁶⁰ or more. The offsets in the headers of dead letters stay as they are. A repeated switch begins each queue anew.
// It is refused with stream.ErrInvalidConfig if only some topics of a queue would switch, with stream.ErrInconsistentProtocol if the
// name is a group's on the cluster, and with stream.ErrUnsupported if the target is a Runnel.
//
// For share groups, first remove the program's NotBefore, JobID, PerKey, DedupWindow, KeepDead, KeepFinished and Prioritize, and its use
// of Replace, Finish, steps, signals and children. Records keep the headers runnel.due and runnel.id, which a cluster ignores.
//
// Errors: ErrMoveConflict; ErrMoveBusy; ErrMoveQueueLoss; stream.ErrFenced if another move to the cluster has started;
// stream.ErrCorrupt for damage in the engine; stream.ErrUnsupported, also before the copy if a policy of the cluster
// would refuse a topic's final settings; stream.ErrInvalidConfig; those of the engine and the client.
func Move(ctx context.Context, eng *stream.Engine, client stream.Client, o MoveOptions) (MoveInfo, error) {
	ctx = usercode.OrBackground(ctx)
	if eng == nil || client == nil {
		return MoveInfo{}, fmt.Errorf("%w: Move needs an engine and a client", stream.ErrInvalidConfig)
	}
	info, err := move.Run(ctx, move.Local{Engine: eng}, client, move.Options{
		Topics: o.Topics, Switch: o.Switch, SkipQueues: o.SkipQueues, Compression: o.Compression, Progress: o.Progress,
		AcceptQueueLoss: o.AcceptQueueLoss, FullQueues: o.FullQueues, RenameOutboxes: o.RenameOutboxes,
	})
	return MoveInfo(info), err
}
