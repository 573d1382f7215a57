package processor

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/owner"
	"github.com/runnelmq/runnel/internal/processor/status"
	"github.com/runnelmq/runnel/internal/processor/tables"
	"github.com/runnelmq/runnel/internal/processor/task"
	"github.com/runnelmq/runnel/stream"
)

// readOnly is what both kinds of readers do with a task. It is a standby that never stands for election, and that learns the inputs
// from the state.
type readOnly struct {
	*task.Registry
	task *task.Task
}

func newReadOnly(t *task.Task) readOnly { return readOnly{t.Registry, t} }

func errReadOnly(method string) error {
	return fmt.Errorf("%w: an instance with Config.ReadOnly cannot call %s", stream.ErrReadOnly, method)
}

func (readOnly) Update(context.Context, func(context.Context, *owner.Call) error) error {
	return errReadOnly("Update")
}

func (readOnly) Send(context.Context, *stream.Record) (stream.Receipt, error) {
	return stream.Receipt{}, errReadOnly("Send")
}

func (readOnly) Drain(context.Context) error           { return errReadOnly("Drain") }
func (readOnly) Erase(context.Context, []string) error { return errReadOnly("Erase") }

func (r readOnly) Settle(ctx context.Context) (client.Settlement, error) {
	return r.task.SettleCopy(ctx)
}

// MetricsAt leaves out the inputs, which only the instances in the group report.
func (r readOnly) MetricsAt(s *status.Status) stream.ProcessorMetrics {
	m := r.task.Summary(s)
	m.IsReader = true
	return m
}

func (r readOnly) view(ctx context.Context, fn func(*tables.Reading) error) error {
	return task.ViewOf(func() (task.Snapshot, error) {
		snapshot, err := r.task.Snapshot(ctx, true)
		return snapshot, r.task.WithReason(ctx, err)
	}, fn)
}

// wait takes any topic that is not only a lookup for an input, until the state shows otherwise.
func (r readOnly) wait(ctx context.Context, receipt stream.Receipt) error {
	h := r.task.Host
	program, err := h.Monitor.AwaitProgram(ctx)
	if err != nil {
		return err
	}
	if program.Schema.Lookups[receipt.Topic] {
		if err := h.Shared.Monitor.AwaitLookups(ctx); err != nil || !program.HasInput(receipt.Topic) {
			return err
		}
	}
	if err := r.learnInput(ctx, receipt.Topic); err != nil {
		return r.task.WithReason(ctx, err)
	}
	return r.task.AwaitRecord(ctx, receipt)
}

// inputPatience is how long a reader waits for a first position in a topic, which a new version of the service may be about to read.
const inputPatience = 10 * time.Second

// learnInput checks that the processor reads a topic, and shows the topic in the status.
func (r readOnly) learnInput(ctx context.Context, topic string) error {
	h := r.task.Host
	s, err := h.Monitor.AwaitState(ctx)
	if err != nil {
		return err
	}
	first := stream.TopicPartition{Topic: topic, Partition: int32(h.Shard.Index)}
	if _, isKnown := s.Position(first); isKnown {
		return nil
	}

	limited, cancel := context.WithTimeout(ctx, inputPatience)
	defer cancel()
	err = h.Monitor.Await(limited, func(s *status.Status) bool {
		if s.State == nil || s.Program.HasInput(topic) {
			return true
		}
		stored, err := status.StoredPosition(s.State, first)
		return stored != nil || err != nil
	})
	if errors.Is(err, context.DeadlineExceeded) && ctx.Err() == nil {
		return r.task.NotRead(topic)
	}
	if err != nil {
		return err
	}

	// A topic that is hidden from the reader is shown without partitions. Its positions then count whichever id they have.
	info := stream.TopicInfo{Name: topic}
	if infos, err := h.Admin.Topics(client.WithOptionalSettings(ctx), topic); err == nil {
		info = infos[0]
	} else if !fault.IsAny(err, kafka.ErrAccessDenied, stream.ErrUnknownTopic) {
		return err
	}
	h.Monitor.AddInput(topic, info)
	return nil
}

// catchUp waits for what the state topic, the inputs and the lookups have now.
func (r readOnly) catchUp(ctx context.Context) error {
	h := r.task.Host
	if _, err := h.Monitor.AwaitState(ctx); err != nil {
		return err
	}
	last, err := h.Source.Last(ctx)
	if err != nil {
		return err
	}
	var topics []string
	if err := h.Monitor.AwaitLoaded(ctx, func(s *status.Status) bool {
		if s.State == nil || s.TopicID != last.TopicID || s.Checkpoint.Number < last.Checkpoint.Number {
			return false
		}
		topics, err = s.InputTopics()
		return err == nil // otherwise the cache is replaced
	}); err != nil {
		return err
	}
	for _, topic := range topics {
		if err := r.learnInput(ctx, topic); err != nil {
			return err
		}
	}
	return r.task.AwaitInputs(ctx)
}
