package cron

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/stream"
)

// Status is a stored job with its ticks. Its bytes belong to the caller.
type Status struct {
	// Job has only Name, Schedule, Location, Topic and Partition if it is a job of Run, which stores no more.
	Job
	// Scheduler is the name of the job's Scheduler; "": it is a job of Run.
	Scheduler string
	// Next is the next tick, in the job's zone. For a job of a Scheduler it lies in the past while a tick is overdue.
	Next time.Time
	// Last is the last tick that a Scheduler has enqueued. It is zero if there is none, and for a job of Run.
	Last time.Time
	// Err says why this program cannot work out the ticks, such as a time zone that the host lacks. Next is zero then.
	Err error
}

// List yields the stored jobs of a client by scheduler and name, beginning with those of Run. It only reads, so it works beside a running
// program and on a read-only engine. It yields an error for a scheduler that it cannot read, and continues.
//
// Run is not told when a job is taken out of the program. So List yields each job that Run has ever started, until its
// records are deleted from the topic _runnel_cron.
func List(ctx context.Context, client stream.Client) iter.Seq2[Status, error] {
	ctx = usercode.OrBackground(ctx)
	return func(yield func(Status, error) bool) {
		if usercode.IsNil(client) {
			yield(Status{}, errNilClient)
			return
		}
		topics, err := client.Admin().Topics(ctx)
		if err != nil {
			yield(Status{}, err)
			return
		}
		for _, topic := range topics {
			if !isOwnTopic(topic.Name) {
				continue
			}
			statuses, err := readStatuses(ctx, client, topic.Name)
			// After a stall, everything has been read except the open transaction, which has not taken effect.
			if err != nil && !errors.Is(err, errStalled) {
				if !yield(Status{}, fmt.Errorf("the recurring jobs in %s: %w", topic.Name, err)) {
					return
				}
				continue
			}
			for status := range statuses {
				if !yield(status, nil) {
					return
				}
			}
		}
	}
}

// readStatuses returns the jobs in one of this package's topics, as far as it could read.
func readStatuses(ctx context.Context, client stream.Client, topic string) (iter.Seq[Status], error) {
	scheduler, isTable := strings.CutPrefix(topic, tablePrefix)
	if !isTable {
		return readMarks(ctx, client)
	}
	t := newTable(client, scheduler)
	defer t.reader.close(ctx)
	err := t.catchUp(ctx)
	return func(yield func(Status) bool) {
		for _, e := range t.sorted() {
			if !yield(e.status(scheduler)) {
				return
			}
		}
	}, err
}

// readMarks returns the jobs of Run, as far as it could read.
func readMarks(ctx context.Context, client stream.Client) (iter.Seq[Status], error) {
	r := reader{client: client, partition: stream.TopicPartition{Topic: startsTopic}}
	defer r.close(ctx)
	texts := map[string]string{}
	end, err := r.end(ctx)
	if err == nil {
		err = r.readTo(ctx, end, func(record stream.Record) { texts[string(record.Key)] = string(record.Value) })
	}
	return func(yield func(Status) bool) {
		zones, now := zoneCache{}, time.Now()
		for _, name := range slices.Sorted(maps.Keys(texts)) {
			if !yield(statusOfMark(name, texts[name], zones, now)) {
				return
			}
		}
	}, err
}
