package cron

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"regexp"
	"strconv"
	"time"

	"github.com/runnelmq/runnel/internal/client"
	"github.com/runnelmq/runnel/internal/owntopic"
	"github.com/runnelmq/runnel/stream"
)

// startsTopic holds the first start of each job. Without it, a program that is never up at 3:00 would mistake each start for the first,
// and never enqueue its nightly job. Only the sequences count; the records are for List.
const startsTopic = "_runnel_cron"

const hashBits = 24

// startMark is a job's sequence in startsTopic; 0: none. The package comment has its layout.
type startMark int64

func newStartMark(instant, hash int64) startMark { return startMark(instant<<hashBits | hash) }

func (m startMark) instant() int64 { return int64(m) >> hashBits }
func (m startMark) hash() int64    { return int64(m) & (1<<hashBits - 1) }

// hash tells whether a job has changed. It covers what the schedule means, not how it is spelled. It is stored: with
// another text here, every job would lose the tick that it misses during the upgrade.
func (r *runner) hash() int64 { return r.hashWithZone(zoneIdentity(r.schedule.zone)) }

// hashOfName is the hash that earlier versions stored, which knows the zone only by its name.
func (r *runner) hashOfName() int64 { return r.hashWithZone(r.schedule.zone.String()) }

func (r *runner) hashWithZone(zone string) int64 {
	text := fmt.Appendf(nil, "%s %d %d", r.job.Topic, r.job.Partition, r.schedule.interval)
	c := r.schedule.calendar
	if r.schedule.interval == 0 {
		text = fmt.Appendf(text, " %x %x %x %x %x %t %s", c.minutes, c.hours, c.days, c.months, c.weekdays, c.eitherDay, zone)
	}
	if c.lastDays != 0 || c.nthWeekdays != 0 {
		text = fmt.Appendf(text, " %x %x", c.lastDays, c.nthWeekdays)
	}
	return int64(crc32.ChecksumIEEE(text) >> (32 - hashBits))
}

// firstStart returns when the job first ran in its present form, or last skipped a tick. If it is new or has changed,
// that is began, which is then stored.
func (r *runner) firstStart(ctx context.Context, began int64) (int64, error) {
	mark, err := r.loadMark(ctx)
	if err != nil {
		return 0, err
	}
	earliest := mark.instant() + 1 // a sequence has to rise
	switch {
	case mark != 0 && mark.hash() == r.hash():
		// The mark is sent again: it is dropped as a duplicate, but only once it is durable.
	case mark != 0 && mark.hash() == r.hashOfName():
		mark = newStartMark(earliest, r.hash())
	default:
		if mark != 0 { // the mark has only a hash of the old schedule, so its ticks cannot be counted
			r.logger.Info("cron: the job has changed, so a tick that it has missed until now is dropped")
		}
		mark = newStartMark(max(began, earliest), r.hash())
	}
	return mark.instant(), r.storeMark(ctx, mark)
}

func (r *runner) storeMark(ctx context.Context, mark startMark) error {
	text := fmt.Appendf(nil, "%s (%s) to %s", r.job.Schedule, zoneName(r.schedule.zone), r.destination())
	record := &stream.Record{Topic: startsTopic, Key: []byte(r.job.Name), Value: text, Sequence: int64(mark)}
	_, err := r.producer.ProduceSync(ctx, record)
	return err
}

// markText matches the value that storeMark writes.
var markText = regexp.MustCompile(`(?s)^([^(]*) \((.*)\) to (.*)-(\d+)$`)

// statusOfMark describes a job by the key and the value of its last record in startsTopic.
func statusOfMark(name, text string, zones zoneCache, now time.Time) Status {
	status := Status{Name: name}
	parts := markText.FindStringSubmatch(text)
	if parts == nil {
		status.Err = errUnreadable
		return status
	}
	status.Schedule, status.Topic = parts[1], parts[3]
	partition, err := strconv.ParseInt(parts[4], 10, 32)
	if err != nil {
		status.Err = errUnreadable
		return status
	}
	status.Partition = int32(partition)
	if status.Location, status.Err = zones.load(parts[2]); status.Err != nil {
		return status
	}
	schedule, err := Parse(status.Schedule, status.Location)
	if err != nil {
		status.Err = err
		return status
	}
	status.Next = schedule.Next(now)
	return status
}

// loadMark returns the stored mark. It creates startsTopic if that is missing.
func (r *runner) loadMark(ctx context.Context) (startMark, error) {
	starts := stream.TopicPartition{Topic: startsTopic}
	sequence, err := r.producer.LastSequence(ctx, starts)
	if !errors.Is(err, stream.ErrUnknownTopic) {
		return startMark(sequence), err
	}
	topic := owntopic.Topic{Name: startsTopic}
	if err := topic.Create(ctx, r.client); err != nil {
		return 0, err
	}
	sequence, err = r.producer.LastSequence(ctx, starts)
	return startMark(sequence), err
}

// findSource needs startsTopic to exist.
func (r *runner) findSource(ctx context.Context) (source, error) {
	infos, err := r.client.Admin().Topics(client.WithOptionalSettings(ctx), startsTopic)
	if err != nil {
		return source{}, err
	}
	return source{topicID: infos[0].ID}, nil
}
