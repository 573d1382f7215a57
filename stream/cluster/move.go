package cluster

import (
	"context"
	"fmt"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/tool/move"
	"github.com/runnelmq/runnel/stream"
)

var (
	// ErrMoveConflict means that a topic on the cluster cannot become an exact copy: it has records that the move did not write,
	// has lost records, or is the copy of another source. Repeating Move does not help. If you delete that topic on the cluster,
	// the next Move copies it from the start. Never delete a topic that another service uses.
	//
	// At the switch, the error can also mean that another service already uses the name of an outbox or of a recurring job. With
	// MoveOptions.FullQueues, it can also mean that the cluster has another queue of the same name.
	ErrMoveConflict = move.ErrConflict
	// ErrMoveBusy means that the engine was used during the switch, or has an open transaction or queue.
	ErrMoveBusy = move.ErrBusy
	// ErrMoveQueueLoss means that the switch was refused, because jobs would run early or twice on the cluster. The error's message
	// names each cause and its remedy. See MoveOptions.AcceptQueueLoss.
	ErrMoveQueueLoss = move.ErrQueueLoss
)

// MoveOptions configures Move. The zero value copies all topics, and does not switch.
type MoveOptions struct {
	// Topics limits the move to these topics, and to the offsets and sequences in them. Default: all topics. If you set it, also
	// list _runnel_outbox, _runnel_cron and _runnel_schedules.<Name>, as far as the engine has them. The switch adds a note to
	// MoveInfo.Notes for each of them that is left out.
	Topics []string
	// Switch makes this call the last step of the move. It copies the remaining records, sets the groups' offsets, the queues'
	// start offsets and the named producers' sequences, and turns on the topics' retention and compaction. Close the engine's
	// producers, consumers and queues first. The engine must not be read-only. Use the topics on the cluster only after a Move with
	// Switch has returned nil.
	Switch bool
	// SkipQueues creates no queues on the cluster. Setting the queues' start offsets requires a cluster with share groups.
	SkipQueues bool
	// Compression is the codec of the batches on the cluster. Default: none, whatever the engine's batches have.
	Compression stream.Compression
	// Progress, if set, is called after each batch, one call at a time, on an unspecified goroutine. done and total count the
	// engine's offsets. total grows while the engine is written to.
	Progress func(done, total int64)
	// AcceptQueueLoss allows a switch to share groups that would otherwise fail with ErrMoveQueueLoss. On the cluster, every job
	// from the first open one onward then runs at once. The switch needs this option if a queue:
	//   - is paused, remembers ids, or has pending undos;
	//   - has scheduled, retrying or held jobs;
	//   - has finished or dead jobs after an open job;
	//   - has open jobs with steps, signals, messages, a parent or children, Replace or NotAfter.
	AcceptQueueLoss bool
	// FullQueues makes the switch move each queue completely: its settings, each job in its state, the ids and the history. The
	// client needs Options.FullQueues, and so does a program that opens the queues with NewQueue. All topics of a queue must switch
	// together. FullQueues cannot be combined with SkipQueues or AcceptQueueLoss. Without it, the queues become share groups.
	FullQueues bool
	// RenameOutboxes maps an outbox's Config.Name to the name that it gets on the cluster, where two services cannot share a name.
	// It takes effect when the switch adds the records of _runnel_outbox, so it changes nothing if you repeat a switch that has
	// succeeded. After the switch, rename the outbox's tables as [the guide to moving] shows, and start the program with the new
	// name. No row is sent again.
	//
	// [the guide to moving]: https://github.com/runnelmq/runnel/blob/main/docs/kafka/move.md#rename-an-outbox
	RenameOutboxes map[string]string
}

// MoveInfo is the result of Move. After an error only Copied, CopiedBytes and Notes are meaningful.
type MoveInfo struct {
	Topics, Partitions int
	// Records counts the records that this and earlier calls have copied and verified, from the engine's log start offsets onward.
	Records int64
	// Copied and CopiedBytes count the records that this call wrote, and their size before compression.
	Copied, CopiedBytes int64
	// Behind counts the engine's offsets that remain to be copied. It is 0 after a switch.
	Behind int64
	// Groups, Queues and Producers count the consumer groups, queues and named producers that this call switched.
	Groups, Queues, Producers int
	// Notes are sentences for the operator. They say what will differ on the cluster, and what would prevent a switch now.
	Notes []string
}

// Move copies an engine's topics and committed records to a cluster, reads them back and compares checksums. client must come from
// Connect. Records keep their partition, order, key, value, headers and timestamp, but their offsets can change. Unless the queues
// are skipped, each job keeps its Token, and the key by which the outbox's Once recognizes it.
//
// Call Move while the engine is in use, as often as needed. Each call copies what is new, and returns when it has caught up or is
// no longer catching up. Then call it with MoveOptions.Switch; that last call is the switch. A call that fails or is killed can be
// repeated, and writes no record twice. Move keeps its progress in the cluster's topic _runnel_move. See [the guide to moving].
//
// All services on a cluster share the topics of the outbox and of package cron. The switch adds the last record of each key to
// those topics, and changes neither their settings nor the keys of other services. MoveInfo does not count them.
//
// # Edge cases
//
//   - At the switch no transaction may be open, and the groups must have no members on the cluster. The engine's committed offsets
//     replace any that those groups had on the cluster in the moved topics. Transactional ids do not move.
//   - segment.bytes is raised if it is below 1 MiB or below max.message.bytes.
//   - Kafka has no DeleteFinished, so Move leaves that setting out, with a note. With FullQueues, a topic that has DeleteFinished
//     and no retention.ms gets a substitute: the keepers delete a record once it is 7 days old and no queue or group needs it.
//   - A topic that is deleted from the engine during the move stays on the cluster.
//   - A topic with a delete.retention.ms of 0 is refused while the engine compacts it.
//   - If the cluster refuses old or future timestamps, the error names the settings to raise.
//   - If a job's record gets another offset, Move stores the original offset in the header runnel.origin. If an earlier call has
//     left that header out, because it skipped the queues, knew of no queue or ran an earlier release, the partition is copied
//     again. That can make the switch long, so call Move once before the switch.
//   - A partition is also copied again if a switch has failed, and the cluster's retention has since removed records of a queue
//     with a keeper.
//   - If the program builds a Delivery from a consumer's record, that Delivery does not keep its Token and its key for Once. A new
//     job gets the key of a moved job only if it has both that job's original offset and its timestamp.
//   - If the target is a Runnel, the consumers of the target's own engine see the header runnel.origin.
//
// # Edge cases of queues with a keeper
//
//   - A retrying job is due at the same wall-clock time as before, and a remembered id lasts for the rest of its DedupWindow.
//   - A job that a worker in another process was running stays in work for one Lease, and keeps the slot of its key.
//   - A finished job whose record was deleted before the copy has an offset of 2⁶⁰ or more. The offsets in the headers of dead
//     letters are not translated.
//   - A repeated switch builds each queue again from the start.
//   - The switch fails with stream.ErrInvalidConfig if only some topics of a queue would switch, with
//     stream.ErrInconsistentProtocol if a group on the cluster has the queue's name, and with stream.ErrUnsupported if the target
//     is a Runnel.
//
// # Moving to share groups
//
// First remove from the program NotBefore, JobID, PerKey, DedupWindow, KeepDead, KeepFinished and Prioritize, and its use of
// Replace, Finish, steps, signals and children. Records keep the headers runnel.due and runnel.id, which a share group ignores.
//
// # Errors
//
//   - ErrMoveConflict, ErrMoveBusy and ErrMoveQueueLoss.
//   - stream.ErrFenced, if another move to the cluster has started.
//   - stream.ErrCorrupt, for damage in the engine.
//   - stream.ErrUnsupported. Move also returns it before it copies, if a policy of the cluster would refuse a topic's final
//     settings.
//   - stream.ErrInvalidConfig, and the errors of the engine and the client.
//
// [the guide to moving]: https://github.com/runnelmq/runnel/blob/main/docs/kafka/move.md
func Move(ctx context.Context, eng *stream.Engine, client stream.Client, o MoveOptions) (MoveInfo, error) {
	ctx = usercode.OrBackground(ctx)
	if eng == nil || usercode.IsNil(client) {
		return MoveInfo{}, fmt.Errorf("%w: Move needs an engine and a client", stream.ErrInvalidConfig)
	}
	info, err := move.Run(ctx, move.Local{Engine: eng}, client, move.Options{
		Topics: o.Topics, Switch: o.Switch, SkipQueues: o.SkipQueues, Compression: o.Compression, Progress: o.Progress,
		AcceptQueueLoss: o.AcceptQueueLoss, FullQueues: o.FullQueues, RenameOutboxes: o.RenameOutboxes,
	})
	return MoveInfo(info), err
}
