package keeper_test

import (
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/storage/vfs"
	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/stream"
)

// startWithout starts the server with a partition of "jobs" that cannot be read until mend is called.
func (s *site) startWithout(partition string) (mend func()) {
	s.disk.Inject(func(op vfs.Op) error {
		if strings.Contains(op.Name, partition) {
			return errors.New("the disk fails")
		}
		return nil
	})
	s.start()
	return func() { s.disk.Inject(nil) }
}

// attemptsInTwoPartitions returns the attempts of the job "a" in partition 0, and of "b" in partition 1.
func (s *site) attemptsInTwoPartitions(config stream.QueueConfig) (a, b attempt) {
	kit.Check(s, s.eng.Admin().AddPartitions(s.Context(), "jobs", 2))
	config.Workers = 2
	attempts := s.connect().run(config)
	p := kit.Must(s.eng.NewProducer(s.Context(), stream.ProducerConfig{Partitioner: stream.ManualPartitioner()}))(s)
	defer p.Close(s.Context())
	begin := func(id string, partition int32) attempt {
		record := jobRecord(id, "")
		record.Partition = partition
		kit.Must(p.ProduceSync(s.Context(), record))(s)
		return next(s, attempts)
	}
	return begin("a", 0), begin("b", 1)
}

// commitCounter counts the accepts that are reported as durable.
type commitCounter struct {
	commits atomic.Int64
}

func (c *commitCounter) OnConsume([]stream.Record) {}
func (c *commitCounter) OnCommit(stream.Offsets)   { c.commits.Add(1) }

// An acknowledgement is kept while the keeper cannot read its partition, whatever its type and its place in the call.
func TestAckForAnUnreadablePartition(t *testing.T) {
	for name, c := range map[string]struct {
		partition string
		resultOfB error
		stateOfB  stream.JobState
		commits   int64
	}{
		"first accept":  {"jobs-0", nil, stream.JobFinished, 2},
		"second accept": {"jobs-1", nil, stream.JobFinished, 2},
		"reject":        {"jobs-1", stream.Reject(errors.New("bad")), stream.JobDead, 1},
	} {
		t.Run(name, func(t *testing.T) {
			onSite(t, func(s *site) {
				counter := &commitCounter{}
				a, b := s.attemptsInTwoPartitions(stream.QueueConfig{
					Lease: 10 * time.Minute, Interceptors: []stream.ConsumerInterceptor{counter},
				})
				s.stop()
				a.result <- nil
				kit.Advance(time.Second)
				b.result <- c.resultOfB
				mend := s.startWithout(c.partition)
				kit.Advance(5 * time.Second)
				mend()
				kit.Advance(time.Minute)
				s.wantJob("a", stream.JobFinished, 1)
				s.wantJob("b", c.stateOfB, 1)
				kit.Eq(s, "commits", counter.commits.Load(), c.commits)
			})
		})
	}
}

// An acknowledgement for a partition that stays unreadable is given up with its lease, and holds up no other after that.
func TestAckForAPartitionThatStaysUnreadable(t *testing.T) {
	onSite(t, func(s *site) {
		counter := &commitCounter{}
		a, b := s.attemptsInTwoPartitions(stream.QueueConfig{
			Lease: 30 * time.Second, Interceptors: []stream.ConsumerInterceptor{counter},
		})
		s.stop()
		a.result <- nil
		s.startWithout("jobs-0")
		kit.Advance(time.Minute)
		b.result <- nil
		kit.Advance(time.Second)
		kit.Eq(s, "commits", counter.commits.Load(), 1)
	})
}
