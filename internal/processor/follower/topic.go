package follower

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/base/sabotage"
	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/internals"
	"github.com/runnelmq/runnel/internal/owntopic"
	"github.com/runnelmq/runnel/internal/processor/fault"
	"github.com/runnelmq/runnel/internal/processor/form"
	"github.com/runnelmq/runnel/internal/processor/poll"
	"github.com/runnelmq/runnel/stream"
)

// This file has the settings of the state topic, and the reads of it that need no cache.

// CompactionLag is the longest that a record of the state topic waits for compaction. Without it, compaction waits until half of the
// topic is new, which can take months. Each pass rewrites the whole state, so it is not short.
const CompactionLag = 6 * time.Hour

// Topic has settings that keep the state topic within a few times the live state. Compaction leaves out the newest segment, and keeps
// each tombstone for a while. A cache that has missed a tombstone is noticed by its digest, so in an engine that time is short.
func (s *Source) Topic() owntopic.Topic {
	topic := owntopic.Compacted(s.topic(), map[string]string{
		"segment.bytes":             strconv.Itoa(16 << 20),
		"segment.ms":                owntopic.Millis(15 * time.Minute),
		owntopic.CompactionLag:      owntopic.Millis(CompactionLag),
		owntopic.TombstoneRetention: owntopic.Millis(15 * time.Minute),
	})
	if sabotage.On(sabotage.TombstonesPileUp) {
		topic.Tuning = nil
	}
	topic.Needs.Partitions = s.Shard.Total()
	return topic
}

// Describe describes the state topic, without the settings if the client may not read them. Errors: stream.ErrUnknownTopic.
func (s *Source) Describe(ctx context.Context) (stream.TopicInfo, error) {
	infos, err := s.Admin.Topics(client.WithOptionalSettings(ctx), s.topic())
	if errors.Is(err, stream.ErrUnknownTopic) {
		err = fmt.Errorf("no processor named %s has a state here: %w", s.Name, err)
	}
	if err != nil {
		return stream.TopicInfo{}, err
	}
	return infos[0], nil
}

// CheckWritable refuses a state topic that is for another number of shards, or whose settings could lose state.
func (s *Source) CheckWritable(ctx context.Context) error {
	infos, err := s.Admin.Topics(ctx, s.topic())
	if err != nil {
		return err
	}
	if infos[0].Partitions != s.Shard.Total() {
		return s.errPartitions(ctx, infos[0].Partitions)
	}
	return CheckSettings(infos[0])
}

// CheckSettings refuses a state topic whose settings could lose state.
func CheckSettings(info stream.TopicInfo) error {
	if strings.TrimSpace(info.Config["cleanup.policy"]) != "compact" || info.Config["runnel.delete.finished"] == "true" {
		return fault.Invalid("the state topic %s could lose state to retention; set its cleanup.policy to compact alone, "+
			"without DeleteFinished", info.Name)
	}
	return nil
}

// txnPatience is how long Read waits behind an open transaction. It is above the time after which one is aborted by default.
const txnPatience = 2 * time.Minute

// Read visits the committed records of the state topic from an offset up to an end, and maybe some later ones. It reports in the
// Status how many offsets are left.
func (s *Source) Read(ctx context.Context, from, end int64, visit func([]stream.Record) error) error {
	config := poll.Config()
	config.Reset = stream.ResetEarliest
	consumer, err := s.NewConsumer(ctx, config)
	if err != nil {
		return err
	}
	defer poll.Close(consumer)
	if err := consumer.Assign(s.Partition()); err != nil {
		return err
	}
	if from > 0 {
		if err := consumer.Seek(s.Partition(), from); err != nil {
			return err
		}
	}

	read := internals.CatchUp{Admin: s.Admin, Consumer: consumer, IsTailing: true, Patience: txnPatience, Visit: visit}
	read.Watch = func(at client.CatchUpProgress) error {
		s.Publish(func(shown *Status) { shown.StateLeft = at.Left })
		return nil
	}
	return read.To(ctx, stream.Offsets{s.Partition(): {Offset: end}})
}

// ReadAll is Read for all that the topic has now.
func (s *Source) ReadAll(ctx context.Context, visit func([]stream.Record) error) error {
	end, err := s.End(ctx)
	if err != nil {
		return err
	}
	return s.Read(ctx, 0, end, visit)
}

// Last returns the last committed checkpoint. Its Offset is -1 if there is none. Errors: stream.ErrUnknownTopic.
func (s *Source) Last(ctx context.Context) (Mark, error) {
	info, err := s.Describe(ctx)
	last := emptyMark(form.TopicID(info.ID))
	if err != nil {
		return last, err
	}
	end, err := s.End(ctx)
	from := end
	// Only a marker follows it, unless a transaction was aborted. Each try reads to the present end, since compaction may have
	// removed a checkpoint for a newer one.
	for length := int64(4); err == nil && last.Offset < 0 && from > 0; length *= 16 {
		from = max(from-length, 0)
		if end, err = s.End(ctx); err == nil {
			err = s.Read(ctx, from, end, last.takeCheckpoints)
		}
	}
	return last, err
}

// takeCheckpoints moves the mark to the last checkpoint among some records.
func (m *Mark) takeCheckpoints(records []stream.Record) (err error) {
	for _, r := range slices.Backward(records) {
		if string(r.Key) == form.CheckpointKey {
			m.Offset = r.Offset
			m.Checkpoint, err = form.ParseCheckpoint(r.Value)
			break
		}
	}
	return err
}

func (s *Source) errImporting() error {
	return fmt.Errorf("%w; unless it is still running, repeat %s with the same flags", fault.ErrImporting,
		s.Advice().Command("import", "--file", "FILE"))
}
