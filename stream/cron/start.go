package cron

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"

	"github.com/runnelmq/runnel/stream"
)

// startsTopic holds the first start of each job. Without it, a program that is never up at 3:00 would take each start
// for the first, and never enqueue its nightly job. Only the sequences count; the records are for operators.
const startsTopic = "_runnel_cron"

const hashBits = 24

// startMark is a job's sequence in startsTopic; 0: none. The package comment has its layout.
type startMark int64

func newStartMark(instant, hash int64) startMark { return startMark(instant<<hashBits | hash) }

func (m startMark) instant() int64 { return int64(m) >> hashBits }
func (m startMark) hash() int64    { return int64(m) & (1<<hashBits - 1) }

// hash tells whether a job has changed. It covers what the schedule means, not how it is spelled. It is stored: with
// another text here, every job would lose the tick that it misses during the upgrade.
func (r *runner) hash() int64 {
	text := fmt.Appendf(nil, "%s %d %d", r.job.Topic, r.job.Partition, r.schedule.interval)
	if r.schedule.interval == 0 {
		c := r.schedule.calendar
		text = fmt.Appendf(text, " %x %x %x %x %x %t %s",
			c.minutes, c.hours, c.days, c.months, c.weekdays, c.eitherDay, r.schedule.zone)
	}
	return int64(crc32.ChecksumIEEE(text) >> (32 - hashBits))
}

// firstStart returns when the job first ran in its present form. If it is new or has changed, that is began, which is
// then stored.
func (r *runner) firstStart(ctx context.Context, began int64) (int64, error) {
	mark, err := r.loadMark(ctx)
	if err != nil {
		return 0, err
	}
	if mark == 0 || mark.hash() != r.hash() {
		mark = newStartMark(max(began, mark.instant()+1), r.hash()) // a sequence has to rise
	}
	// An old mark is sent too: it is dropped as a duplicate, but only once it is durable.
	text := fmt.Appendf(nil, "%s (%s) to %s", r.job.Schedule, r.schedule.zone, r.destination())
	record := &stream.Record{Topic: startsTopic, Key: []byte(r.job.Name), Value: text, Sequence: int64(mark)}
	if _, err := r.producer.ProduceSync(ctx, record); err != nil {
		return 0, err
	}
	return mark.instant(), nil
}

// loadMark returns the stored mark. It creates startsTopic if that is missing.
func (r *runner) loadMark(ctx context.Context) (startMark, error) {
	starts := stream.TopicPartition{Topic: startsTopic}
	sequence, err := r.producer.LastSequence(ctx, starts)
	if !errors.Is(err, stream.ErrUnknownTopic) {
		return startMark(sequence), err
	}
	err = r.client.Admin().CreateTopic(ctx, startsTopic, stream.TopicConfig{Partitions: 1})
	if err != nil && !errors.Is(err, stream.ErrTopicExists) {
		return 0, err
	}
	sequence, err = r.producer.LastSequence(ctx, starts)
	return startMark(sequence), err
}
