package ops

import (
	"context"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/backend"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// GroupChanged is the result of DeleteGroup.
type GroupChanged struct {
	Group  Text   `json:"group"`
	Action string `json:"action"` // deleted or unchanged
}

// groupDeleter says what the deletion of a group or a queue destroys, and then deletes it if execute is set.
type groupDeleter struct{ execute bool }

func (d groupDeleter) run(ctx context.Context, b backendClient, req GroupRequest, out Out[GroupChanged]) error {
	name := string(req.Group)
	ctx = backend.OnlyLooking(ctx) // a deletion needs no keeper
	if _, err := req.names(ctx, b); err != nil {
		return err
	}
	// A group that cannot be described may still be deleted, so only a dry run returns this error.
	err := noteForgotten(ctx, b, name, out)
	if !d.execute && err != nil {
		return err
	}
	if !d.execute {
		return out.Send(GroupChanged{req.Group, "unchanged"})
	}
	if !out.inProgram() {
		if err := removeStoredMembers(b.engine, name); err != nil {
			return err
		}
	}
	if err := b.client.Admin().DeleteGroup(ctx, name); err != nil {
		return err
	}
	return out.Send(GroupChanged{req.Group, "deleted"})
}

// noteForgotten sends notes on what the deletion of a group or a queue destroys. It fails if the group or queue is in use.
func noteForgotten(ctx context.Context, b backendClient, name string, out Out[GroupChanged]) error {
	infos, err := b.client.Admin().Groups(ctx, name)
	if err != nil {
		return err
	}
	info, printable := infos[0], kafka.Printable(name)
	q := info.Queue
	if q != nil && q.Open > 0 {
		return kafka.QueueIsOpen(name)
	}
	if len(info.Members) > 0 && out.inProgram() {
		return fmt.Errorf("%w: %s", stream.ErrGroupNotEmpty, printable)
	}
	if q != nil {
		out.Notef("deleting %s forgets %s and %s; their records stay, and a new queue of this name delivers all records again",
			printable, count(openJobs(q.QueueStats), "open job"), count(q.Dead, "dead letter"))
		noteHistory(out, name, q.KeepFinished, "")
		return nil
	}
	if len(info.Offsets) > 0 {
		text := fmt.Sprintf("deleting %s forgets its offsets in %s", printable, count(len(info.Offsets), "partition"))
		if lag := totalLag(ctx, b.engine, name, out); lag != nil {
			text += ", with " + count(*lag, "unread record") + " behind them"
		}
		next := "a new group of this name starts where its reset policy says"
		if isProcessor(ctx, b.client, name) {
			next = "its processor keeps its state in " + kafka.StateTopicPrefix + name + ", and resumes where that is; to delete the state too, " +
				b.advice(name).Delete()
		}
		out.Notef("%s; %s", text, next)
	}
	return nil
}

// noteHistory says that a queue forgets its history, if it has one. where is "" for all of it, or names a part.
func noteHistory(o Observer, queue string, keepFinished time.Duration, where string) {
	if keepFinished > 0 {
		o.Notef("queue %s also forgets its history of finished jobs%s, with their results", kafka.Printable(queue), where)
	}
}

// totalLag returns a group's lag in records over all partitions, or nil if the lag of a partition is unknown.
func totalLag(ctx context.Context, e *stream.Engine, group string, o Observer) *int64 {
	d, err := internals.Broker(e).GroupAdmin.DescribeGroup(group)
	if err != nil {
		return nil
	}
	view := newGroupView(internals.Broker(e), d, o)
	if view.addRows(ctx, view.partitions, &failures{}) != nil {
		return nil
	}
	return view.group.Lag
}
