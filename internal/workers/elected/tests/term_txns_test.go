package elected_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/runnelmq/runnel/internal/test/kit"
	"github.com/runnelmq/runnel/internal/workers/elected"
	"github.com/runnelmq/runnel/stream"
)

// hangingCluster answers each search for hanging transactions with the next one from a channel, and counts the aborts.
type hangingCluster struct {
	elected.Cluster
	hanging chan elected.HangingTxn
	aborts  *atomic.Int64
}

func (c hangingCluster) HangingTxns(ctx context.Context, _ ...stream.TopicPartition) ([]elected.HangingTxn, error) {
	select {
	case txn := <-c.hanging:
		return []elected.HangingTxn{txn}, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func (c hangingCluster) Admin() stream.Admin { return countingAdmin{c.Cluster.Admin(), c.aborts} }

type countingAdmin struct {
	stream.Admin
	aborts *atomic.Int64
}

func (a countingAdmin) AbortTransaction(context.Context, stream.TopicPartition, int64) error {
	a.aborts.Add(1)
	return nil
}

// An abort fences the queue's transactional id, which belongs to the successor as soon as that has claimed the state.
func TestReplacedKeeperAbortsNothing(t *testing.T) {
	withRig(t, func(r *rig) {
		hanging := make(chan elected.HangingTxn)
		var aborts atomic.Int64
		r.tuning.WrapCluster = func(c elected.Cluster) elected.Cluster { return hangingCluster{c, hanging, &aborts} }
		r.open(plain)
		txn := elected.HangingTxn{TransactionalID: "_runnel.q.records"}
		hanging <- txn
		time.Sleep(20 * time.Second)
		kit.Eq(r, "aborts of the keeper", aborts.Load(), 1)

		claim := r.read(stateTopic)[1] // the record after the creation
		r.produce(stream.Record{Topic: stateTopic, Key: claim.Key, Value: claim.Value})
		hanging <- txn
		time.Sleep(time.Second)
		kit.Eq(r, "aborts after another claim", aborts.Load(), 1)
	})
}
