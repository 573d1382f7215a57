package ops

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/runnelmq/runnel/stream"
)

// perfReader returns a consumer of the whole topic, without a group. Its positions are fixed. With a maxWait of 0, polls do not wait.
func perfReader(ctx context.Context, client stream.Client, req PerfRequest, maxWait time.Duration) (stream.Consumer, error) {
	topics, err := client.Admin().Topics(ctx, req.Topic)
	if err != nil {
		return nil, err
	}
	tps := make([]stream.TopicPartition, topics[0].Partitions)
	for i := range tps {
		tps[i] = stream.TopicPartition{Topic: req.Topic, Partition: int32(i)}
	}
	config := stream.ConsumerConfig{Reset: stream.ResetEarliest, Reuse: true, MaxWait: cmp.Or(maxWait, -1), MaxBytes: req.FetchSize}
	if req.Isolation == ReadUncommitted {
		config.Isolation = stream.ReadUncommitted
	}
	c, err := client.NewConsumer(ctx, config)
	if err != nil {
		return nil, err
	}
	if err = c.Assign(tps...); err == nil && req.FromLatest {
		err = c.SeekToEnd()
	}
	if err != nil {
		return nil, errors.Join(err, c.Close(ctx))
	}
	return c, nil
}

// clusterReader polls a cluster, where an empty poll may only mean that the answer is on its way.
type clusterReader struct {
	stream.Consumer
	admin   stream.Admin
	timeout time.Duration // without a record
	// isPatient extends the timeout up to slowFetchTime while the cluster has records left.
	isPatient bool

	stopsAtEnds bool
	ends        stream.Offsets
	unfinished  []stream.TopicPartition // may not have reached their ends
}

const (
	// clusterPollWait is how long a poll waits before the reader checks its positions. A partition may end in offsets without a record.
	clusterPollWait = 100 * time.Millisecond
	// defaultPerfTimeout replaces a timeout of 0, since no cluster answers at once.
	defaultPerfTimeout = 10 * time.Second
	// slowFetchTime is enough for two batches of 1 MB at 128 kbit/s.
	slowFetchTime = 3 * time.Minute
)

// newClusterReader returns a consumer of a whole topic on a cluster. If stopsAtEnds is set, it reads up to the present ends of the
// partitions.
func newClusterReader(ctx context.Context, client stream.Client, req PerfRequest, stopsAtEnds bool) (*clusterReader, error) {
	c, err := perfReader(ctx, client, req, clusterPollWait)
	if err != nil {
		return nil, err
	}
	r := &clusterReader{Consumer: c, timeout: cmp.Or(req.Timeout, defaultPerfTimeout), stopsAtEnds: stopsAtEnds, unfinished: c.Assignment()}
	r.admin = client.Admin()
	r.isPatient = !req.IsTimeoutGiven
	if stopsAtEnds {
		if r.ends, err = client.Admin().EndOffsets(ctx, r.unfinished...); err != nil {
			return nil, errors.Join(err, c.Close(ctx))
		}
	}
	return r, nil
}

// PollInto returns no record only at the ends, or after the timeout.
func (r *clusterReader) PollInto(ctx context.Context, dst []stream.Record) (int, error) {
	began := time.Now()
	for {
		n, err := r.pollUntilTimeout(ctx, dst)
		if n > 0 || err != nil || !r.isPatient || time.Since(began) > slowFetchTime || !r.hasRecordsLeft(ctx) {
			return n, err
		}
	}
}

// hasRecordsLeft reports whether the cluster answers, and has records that r is still to read.
func (r *clusterReader) hasRecordsLeft(ctx context.Context) bool {
	if len(r.unfinished) == 0 {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, r.timeout)
	defer cancel()
	// Unlike the log end, the lag leaves out what an open transaction holds back.
	lags, _ := r.Lag(ctx, r.unfinished...) // the caller reports that no record came
	for _, lag := range lags {
		if lag.Records > 0 {
			return true
		}
	}
	return false
}

func (r *clusterReader) pollUntilTimeout(ctx context.Context, dst []stream.Record) (int, error) {
	for began := time.Now(); time.Since(began) < r.timeout; {
		if err := r.dropFinished(); err != nil || (r.stopsAtEnds && len(r.unfinished) == 0) {
			return 0, err
		}
		if n, err := r.Consumer.PollInto(ctx, dst); n > 0 || err != nil {
			return n, err
		}
	}
	return 0, nil
}

// dropFinished removes the partitions that have reached their ends from r.unfinished. To stay cheap, it stops at the first partition
// that has not.
func (r *clusterReader) dropFinished() error {
	for r.stopsAtEnds && len(r.unfinished) > 0 {
		position, err := r.Position(r.unfinished[0])
		if err != nil || position < r.ends[r.unfinished[0]].Offset {
			return err
		}
		r.unfinished = r.unfinished[1:]
	}
	return nil
}

// visitTailOnCluster visits the records at the last perfTail offsets of each partition.
func visitTailOnCluster(ctx context.Context, client stream.Client, topic string, visit func(*stream.Record) error) (err error) {
	r, err := newClusterReader(ctx, client, PerfRequest{Topic: topic}, true)
	if err != nil {
		return err
	}
	defer func() { err = cmp.Or(err, r.Close(context.WithoutCancel(ctx))) }()
	starts, err := client.Admin().StartOffsets(ctx, r.unfinished...)
	if err != nil {
		return err
	}
	for tp, end := range r.ends {
		if err := r.Seek(tp, max(starts[tp].Offset, end.Offset-perfTail)); err != nil {
			return err
		}
	}
	records := make([]stream.Record, perfTail)
	for {
		n, err := r.PollInto(ctx, records)
		switch {
		case err != nil:
			return err
		case n == 0 && len(r.unfinished) > 0:
			return fmt.Errorf("%w: the newest records of %s cannot be checked", stream.ErrTimeout, r.unfinished[0])
		case n == 0:
			return nil
		}
		for i := range n {
			if err := visit(&records[i]); err != nil {
				return err
			}
		}
	}
}

func perfConsume(ctx context.Context, b backendClient, req PerfRequest, out Out[PerfResult]) (err error) {
	if req.Records < 0 || req.FetchSize < 0 {
		return fmt.Errorf("%w: --num-records or --fetch-size is negative", stream.ErrInvalidConfig)
	}
	var c stream.Consumer
	switch readsWhatIsThere := req.Records == 0 && !req.FromLatest; {
	case b.engine == nil:
		c, err = newClusterReader(ctx, b.client, req, readsWhatIsThere)
	case readsWhatIsThere:
		c, err = perfReader(ctx, b.client, req, 0)
	default:
		c, err = perfReader(ctx, b.client, req, req.Timeout)
	}
	if err != nil {
		return err
	}
	defer func() { err = cmp.Or(err, c.Close(context.WithoutCancel(ctx))) }()
	rs, m := make([]stream.Record, 500), newMeter(req, out)
	var took time.Duration // until the last record, without the final wait
	for left := cmp.Or(req.Records, 1<<62); left > 0; {
		n, err := c.PollInto(ctx, rs[:min(left, int64(len(rs)))])
		if err != nil {
			return err
		}
		if n == 0 {
			if req.Records > 0 {
				out.Notef("only %d of %d records were read: no more came for %v", req.Records-left, req.Records, req.Timeout)
			}
			break
		}
		size := 0
		for i := range n {
			size += len(rs[i].Key) + len(rs[i].Value)
		}
		left, took = left-int64(n), m.elapsed()
		m.addRead(n, size)
		m.tick(took)
	}
	if r, isOfCluster := c.(*clusterReader); isOfCluster && r.stopsAtEnds && len(r.unfinished) > 0 {
		out.Notef("%s was not read to its end: no record came for %v", r.unfinished[0], r.timeout)
	}
	return m.finish(took)
}
