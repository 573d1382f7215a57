package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// This file reads records without a consumer, on the client's own connections.

// scan visits the records at offsets from up to end, until visit returns false.
func (c *clusterClient) scan(
	ctx context.Context, tp stream.TopicPartition, from, end int64, o fetchOptions, visit func(*kgo.Record) bool,
) error {
	for f := (partitionFetch{tp: tp, offset: from, leaderEpoch: -1}); f.offset < end; {
		err := c.conn.retry(ctx, func(limited context.Context) error {
			m, err := c.conn.lookup(limited, tp)
			if err != nil {
				return err
			}
			if m.leader(tp) < 0 {
				return codeError(kerr.LeaderNotAvailable.Code, tp, nil)
			}
			before := f.offset
			f.topicID = m[tp.Topic].id
			fetching, cancel := c.extend(ctx, limited)
			defer cancel()
			c.fetch(fetching, c.conn, m.leader(tp), o, &f)

			// A new leader may not show all records yet. Without an error, the loop would spin.
			if f.err == nil && f.offset == before {
				return fmt.Errorf("%w: %s has nothing at offset %d", errNotYet, tp, before)
			}
			return f.err
		})
		if err != nil {
			return err
		}
		for _, r := range f.records {
			if r.Offset >= end || !visit(r) {
				return nil
			}
		}
	}
	return nil
}

// groupLag returns the lag of a group, whose isolation level is not known. Aborted records at the group's position do not count,
// since a ReadCommitted consumer never commits them. The records of open transactions do count.
func (c *clusterClient) groupLag(ctx context.Context, positions stream.Offsets) (map[stream.TopicPartition]stream.Lag, error) {
	lags, err := c.lag(ctx, positions, stream.ReadUncommitted)
	behind := maps.Clone(positions)
	maps.DeleteFunc(behind, func(tp stream.TopicPartition, _ stream.OffsetMetadata) bool { return lags[tp].Records == 0 })
	if err != nil || len(behind) == 0 {
		return lags, err
	}

	stable, err := c.conn.listOffsets(ctx, atEnd, stream.ReadCommitted, partitionsOf(behind))
	if err != nil {
		return nil, err
	}
	decided, err := c.lag(ctx, behind, stream.ReadCommitted)
	if err != nil {
		return nil, err
	}
	for tp, at := range behind {
		behind[tp] = stream.OffsetMetadata{Offset: max(at.Offset, stable[tp].Offset)}
	}
	undecided, err := c.lag(ctx, behind, stream.ReadUncommitted)
	for tp, open := range undecided {
		lags[tp] = stream.Lag{Records: decided[tp].Records + open.Records, Time: max(decided[tp].Time, open.Time)}
	}
	return lags, err
}

// ageTimeout is how long lag waits for the first record of one partition while the link is busy.
const ageTimeout = 10 * time.Second

// lag returns each partition's lag, measured from the first visible record at or after its position. The lag is 0 exactly if there
// is no such record. If a slow link does not bring that record in time, the lag counts all offsets, and its Time is 0.
func (c *clusterClient) lag(
	ctx context.Context, positions stream.Offsets, iso stream.Isolation,
) (map[stream.TopicPartition]stream.Lag, error) {
	starts, ends, err := c.conn.bounds(ctx, iso, partitionsOf(positions))
	if err != nil {
		return nil, err
	}

	// The caller may have further requests to make before its deadline.
	limit := forever
	if deadline, ok := ctx.Deadline(); ok {
		limit = time.Until(deadline)
		limit -= min(limit/4, time.Second)
	}
	limited, giveUp := context.WithTimeout(ctx, limit)
	defer giveUp()
	reading, stop := endingWhen(ctx, limited, c.links.isBusy)
	defer stop()

	// The partitions that are least behind go first, since they may have only markers left.
	tps := partitionsOf(positions)
	left := func(tp stream.TopicPartition) int64 { return ends[tp].Offset - positions[tp].Offset }
	slices.SortFunc(tps, func(a, b stream.TopicPartition) int { return cmp.Compare(left(a), left(b)) })

	out := map[stream.TopicPartition]stream.Lag{}
	for _, tp := range tps {
		var lag stream.Lag
		from := max(positions[tp].Offset, starts[tp].Offset)
		end := ends[tp].Offset
		timer := time.AfterFunc(ageTimeout, giveUp)
		options := fetchOptions{isCommittedOnly: iso == stream.ReadCommitted, maxBytes: 16 << 10}
		err := c.scan(reading, tp, from, end, options, func(r *kgo.Record) bool {
			lag = stream.Lag{Records: end - r.Offset, Time: max(time.Since(r.Timestamp), 0)}
			return false
		})
		timer.Stop()
		isTooSlow := err != nil && reading.Err() != nil && ctx.Err() == nil
		if isTooSlow || isAny(err, ErrAccessDenied, kafka.ErrOffsetOutOfRange) { // the record cannot be read, so its age is unknown
			lag.Records = end - from
		} else if err != nil && !errors.Is(err, kafka.ErrUnknownTopic) {
			return nil, err
		}
		out[tp] = lag
	}
	return out, nil
}
