package remotecopy

import (
	"errors"
	"slices"
	"time"

	"github.com/runnelmq/runnel/bench/internal/harness"
	"github.com/runnelmq/runnel/stream"
)

// These rows measure what the copy costs the callers.

const (
	// pauseInterval is Remote.Interval in the rows of pauses. It is a tenth of the default, to see more captures.
	pauseInterval = 100 * time.Millisecond
	// appendInterval is the time between two appends there, and so the shortest pause that is sure to be seen.
	appendInterval = 50 * time.Microsecond
)

// callAndWait has a caller for each shard write single records for the trial's time. It returns the time of each call.
func (t *trial) callAndWait(db database) ([]time.Duration, error) {
	end := time.Now().Add(t.time)
	took := make([][]time.Duration, len(t.sent))
	err := harness.Parallel(len(t.sent), func(shard int) error {
		for begin := time.Now(); begin.Before(end); begin = time.Now() {
			if err := t.write(db, shard, 1); err != nil {
				return err
			}
			took[shard] = append(took[shard], time.Since(begin))
		}
		return nil
	})
	return slices.Concat(took...), err
}

func synced(t *trial) (harness.Sample, error) {
	db, err := t.openSettled()
	if err != nil {
		return nil, err
	}
	defer db.close()

	watch := harness.Start(harness.Counters{Dir: t.dir, Settle: true})
	before := db.cpu()
	took, err := t.callAndWait(db)
	if err != nil {
		return nil, err
	}
	s := harness.Sample{}
	s.SetRate(len(took), time.Since(watch.Begin))
	s.SetRatio(harness.CPUPerRecord, int64(db.cpu()-before), int64(len(took)))
	s.SetLatencies(took)
	return s, t.closeAndVerify(db)
}

func acknowledge(t *trial) (harness.Sample, error) {
	t.meter.putDelay.Store(int64(putDelay))
	e, err := openEngine(t.ctx, t.path(original), t.url(), t.gen, stream.Options{Remote: &stream.Remote{Sync: true}})
	if err != nil {
		return nil, err
	}
	defer e.close()

	begin := time.Now()
	took, err := t.callAndWait(e)
	if err != nil {
		return nil, err
	}
	s := harness.Sample{}
	s.SetRate(len(took), time.Since(begin))
	s.SetLatencies(took)
	t.meter.setRequests(s, begin)
	return s, t.verify() // before Close, which would send what is missing
}

// pause appends without syncs, so that a slow call has waited for the engine or for a core, and not for the disk.
func pause(toAll bool) func(*trial) (harness.Sample, error) {
	return func(t *trial) (harness.Sample, error) {
		o := stream.Options{Remote: &stream.Remote{Interval: pauseInterval}}
		e, err := openEngine(t.ctx, t.path(original), t.url(), t.gen, o)
		if err != nil {
			return nil, err
		}
		defer e.close()
		if err := t.startPartitions(e); err != nil {
			return nil, err
		}

		slowest := make([]time.Duration, max(t.time/pauseInterval, 1))
		partition := 0
		for i := range slowest {
			for end := time.Now().Add(pauseInterval); time.Now().Before(end); {
				begin := time.Now()
				if err := t.append(e, partition); err != nil {
					return nil, err
				}
				slowest[i] = max(slowest[i], time.Since(begin))
				for time.Since(begin) < appendInterval { // a sleep would take far longer
				}
				if toAll {
					partition = (partition + 1) % t.row.Partitions
				}
			}
		}
		s := harness.Sample{}
		s.SetLatencies(slowest)
		return s, t.closeAndVerify(e)
	}
}

// startPartitions gives each shard a partition with a record.
func (t *trial) startPartitions(e *engine) error {
	_, err := e.Admin().EnsureTopic(t.ctx, topic, stream.TopicConfig{Partitions: t.row.Partitions})
	for partition := 0; partition < t.row.Partitions && err == nil; partition++ {
		err = t.append(e, partition)
	}
	if err == nil && t.copied {
		err = e.WaitRemote(t.ctx)
	}
	return errors.Join(err, t.sleep(settleTime))
}

func (t *trial) append(e *engine, partition int) error {
	r := e.record(partition, t.sent[partition])
	r.Partition = int32(partition)
	r.Acks = stream.AcksWritten
	t.sent[partition]++
	_, err := e.producer.ProduceSync(t.ctx, &r)
	return err
}
