package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"maps"
	"slices"
	"time"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/stream"
)

// forwardMessageBytes is just below Kafka's default limit of a request. A broker would hang up on a larger one, without a refusal.
const forwardMessageBytes = 99 << 20

// connect opens the producer. It retries a batch for as long as an outage lasts, because the cluster recognizes such a retry.
func (f *forwarder) connect(ctx context.Context) error {
	if f.producer != nil {
		return nil
	}
	options := *cmp.Or(f.options.Client, &Options{})
	options.MetadataMaxAge = cmp.Or(options.MetadataMaxAge, time.Minute)
	c, err := Connect(ctx, f.seeds, &options)
	if err != nil {
		return err
	}
	p, err := c.NewProducer(ctx, stream.ProducerConfig{
		Partitioner: stream.ManualPartitioner(), Compression: f.options.Compression, MaxMessageBytes: forwardMessageBytes,
		Linger: time.Second, Retries: -1, DeliveryTimeout: forever,
	})
	if err != nil {
		_ = c.Close() // it has nothing open
		return err
	}
	f.producer = p.(*producer)
	f.producer.window = 1 // after a failure, no later record may be on its way
	f.producer.forwarding = &forwarding{onRetry: f.status.noteRetry, halted: map[string]error{}, partitions: map[string]int{}}
	return nil
}

// findTargets looks up the topics that it has not yet seen on the cluster, so that a mistake shows before the first record.
func (f *forwarder) findTargets(ctx context.Context) {
	if time.Now().Before(f.findAfter) {
		return
	}
	f.missingTarget = nil
	f.unseenTargets = slices.DeleteFunc(f.unseenTargets, func(topic string) bool {
		_, err := f.producer.client.topicAfter(ctx, topic, nil)
		if err != nil {
			f.missingTarget = fmt.Errorf("on the cluster: %w", err)
		}
		return err == nil
	})
	f.findAfter = time.Now().Add(forwardRetryInterval)
}

// forwardRound has the records that are sent together.
type forwardRound struct {
	records []stream.Record // for the cluster, but still with their local offsets
	lanes   []*lane         // of each record
	bytes   int
}

// choose fills a round from the polled records. The lane that has waited longest comes first.
func (f *forwarder) choose(ctx context.Context, polled map[*lane][]stream.Record) *forwardRound {
	round := new(forwardRound)
	missing := map[string]error{}
	partitions := f.producer.forwarding.partitions
	clear(partitions)
	byWait := func(a, b *lane) int { return a.servedAt.Compare(b.servedAt) }
	for _, l := range slices.SortedFunc(maps.Keys(polled), byWait) {
		records := polled[l]
		if len(records) == 0 || l.isWaiting() || f.lanes[l.tp] != l {
			continue
		}
		if _, isLookedUp := missing[l.tp.Topic]; !isLookedUp {
			partitions[l.tp.Topic], missing[l.tp.Topic] = f.partitionsOfTarget(ctx, l.topic)
		}
		if err := missing[l.tp.Topic]; err != nil {
			l.fail(fmt.Errorf("on the cluster: %w", err))
			continue
		}

		// Sources of earlier epochs have no records left. They must not leave the commit before the offset has passed their records.
		l.next = max(l.next, records[0].Offset)
		l.sources = l.sources.from(records[0].LeaderEpoch)
		if len(l.sources) == 0 {
			f.addSource(l)
			continue
		}
		round.add(l, records, partitions[l.tp.Topic], f.roundSize.Limit())
	}
	return round
}

func (f *forwarder) partitionsOfTarget(ctx context.Context, local stream.TopicInfo) (int, error) {
	target, err := f.producer.client.topicAfter(ctx, local.Name, nil)
	if err != nil {
		return 0, err
	}
	if target.id == local.ID {
		return 0, fmt.Errorf("%w: topic %s is the engine's own, so its records would be forwarded in a loop", kafka.ErrInvalidConfig, local.Name)
	}
	return len(target.leaders), nil
}

// add appends a lane's records until the round has limit bytes, or a record has no source yet.
func (round *forwardRound) add(l *lane, records []stream.Record, partitions, limit int) {
	type route struct {
		source    source
		partition int32
	}
	names := map[route]string{}
	now := time.Now()
	byKey := stream.KeyPartitioner()
	for _, r := range records {
		sources := l.sources.from(r.LeaderEpoch)
		if round.bytes >= limit || len(sources) == 0 {
			return
		}
		if !l.isUnsent(r) {
			continue
		}
		switch {
		case partitions == l.topic.Partitions:
		case r.Key != nil:
			r.Partition = byKey.Partition(&r, partitions)
		default: // the local topic's id spreads devices over the partitions
			r.Partition = int32((crc32.ChecksumIEEE(l.topic.ID[:]) + uint32(r.Partition)) % uint32(partitions))
		}

		to := route{sources[0], r.Partition}
		if names[to] == "" {
			names[to] = to.source.nameIn(r.Partition, partitions, l.topic.Partitions)
		}
		header := stream.Header{Key: HeaderForwarded, Value: fmt.Appendf(nil, "%s:%d", names[to], r.Offset)}
		r.Headers = append(slices.Clip(r.Headers), header)
		if r.Timestamp.UnixMilli() < 0 {
			r.Timestamp = time.Time{} // a Kafka client has written it without a timestamp
		}
		round.records = append(round.records, r)
		round.lanes = append(round.lanes, l)
		round.bytes += batch.SizeBound(r.Key, r.Value, r.Headers)
		l.sendingTo = r.Offset + 1
		l.servedAt = now
		if l.err != nil {
			return // one record shows whether the error lasts, and leaves the link to the other lanes
		}
	}
}

// send produces a round, and gives each outcome to its lane.
func (f *forwarder) send(ctx context.Context, round *forwardRound) {
	if len(round.records) == 0 || ctx.Err() != nil {
		return
	}
	start := time.Now()
	results := f.produce(ctx, round.records)
	f.roundSize.Completed(round.bytes, time.Since(start))

	for _, l := range round.lanes {
		l.err = nil
	}
	var sent int64
	var dead forwardRound
	for i, result := range results {
		l, r := round.lanes[i], round.records[i]
		switch err := result.Err; {
		case err == nil:
			l.finished[r.Offset] = true
			l.sentBytes += int64(batch.SizeBound(r.Key, r.Value, r.Headers))
			sent++
		case isRefusedForGood(err):
			dead.records = append(dead.records, f.deadLetter(l, r, err))
			dead.lanes = append(dead.lanes, l)
		case errors.Is(err, errRepartitioned): // the next round places the record anew
		case l.err == nil:
			l.fail(fmt.Errorf("on the cluster: %w", err))
		}
	}
	f.status.addSent(sent)
	if len(dead.records) > 0 {
		f.bury(context.WithoutCancel(ctx), &dead)
	}
}

// produce waits for the outcomes of records, which can take as long as an outage, and keeps the books meanwhile.
func (f *forwarder) produce(ctx context.Context, records []stream.Record) (results []stream.Result) {
	done := make(chan struct{})
	overdueAt := time.Now().Add(forwardStopTimeout)
	f.producer.resumeTopics()
	go func() {
		defer close(done)
		results, _ = f.producer.ProduceAll(f.producer.ctx, records, nil)
	}()
	for chans.SleepUnless(ctx, forwardRetryInterval, done) {
		if chans.IsClosed(done) {
			return results
		}
		if err := f.keepBooks(ctx); errors.Is(err, kafka.ErrClosed) { // the next step reports other errors
			break
		}
	}

	// Records that are given up repeat after the next start, so a round that is not overdue may finish.
	if ctx.Err() != nil {
		chans.SleepUnless(context.WithoutCancel(ctx), time.Until(overdueAt), done)
	}
	f.producer.cancel(kafka.ErrClosed)
	<-done
	return results
}
