//go:build linux

package processors

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/test/kit"
)

// A transaction coordinator of Kafka 3.5 loads its state again whenever a broker leaves or joins its in-sync replicas. A late answer to
// a marker from before can then make it drop a decided transaction, which stays in PrepareCommit or PrepareAbort (KAFKA-16352 is one
// such race). No request of a producer ends that state, but another coordinator does.

const transactionLog = "__transaction_state"

// stuckTime is well over the time in which a killed broker's partitions get new leaders, and so can take their markers.
const stuckTime = 30 * time.Second

// awaitProgress is kit.Await for the meter's work. On Kafka 3.5 it replaces a coordinator that is stuck, as the manual advises. The
// deadline stays, and the meter must then go on by itself.
func (s *site) awaitProgress(what string, holds func() bool) {
	s.Helper()
	mayStick := s.kafka != nil && strings.HasPrefix(*kafkaVersion, "3.5.")
	var decided []string
	lastLook := time.Now()
	kit.Await(s, hangTime, what, func() bool {
		if holds() {
			return true
		}
		if mayStick && time.Since(lastLook) > stuckTime {
			decided = s.freeStuckTransactions(decided)
			lastLook = time.Now()
		}
		return false
	})
}

// freeStuckTransactions returns the decided transactions, and moves the coordinators if an earlier one is still among them. It does
// without Runnel's client, which is under test.
func (s *site) freeStuckTransactions(earlier []string) (decided []string) {
	raw := kit.Must(kgo.NewClient(kgo.SeedBrokers(s.kafka.Addrs...)))(s)
	defer raw.Close()
	decided, err := decidedTransactions(s.Context(), raw)
	if err != nil {
		s.Logf("look for stuck transactions: %v", err)
		return earlier
	}
	stuck := slices.DeleteFunc(earlier, func(txn string) bool { return !slices.Contains(decided, txn) })
	if len(stuck) == 0 {
		return decided
	}
	s.Logf("Kafka has not completed these transactions in %v, so its coordinators are moved: %s", stuckTime, strings.Join(stuck, "; "))
	s.log.Print("moving the transaction coordinators")
	s.moveCoordinators(raw)
	return nil
}

// decidedTransactions describes those in PrepareCommit or PrepareAbort. Each text stays the same only while the coordinator stands still.
func decidedTransactions(ctx context.Context, raw *kgo.Client) (decided []string, _ error) {
	ctx, cancel := context.WithTimeout(ctx, stuckTime)
	defer cancel()
	listed, err := (&kmsg.ListTransactionsRequest{StateFilters: []string{"PrepareCommit", "PrepareAbort"}}).RequestWith(ctx, raw)
	if err != nil || len(listed.TransactionStates) == 0 {
		return nil, err
	}
	describe := kmsg.NewPtrDescribeTransactionsRequest()
	for _, txn := range listed.TransactionStates {
		describe.TransactionalIDs = append(describe.TransactionalIDs, txn.TransactionalID)
	}
	described, err := describe.RequestWith(ctx, raw)
	if err != nil {
		return nil, err
	}
	for _, txn := range described.TransactionStates {
		if strings.HasPrefix(txn.State, "Prepare") {
			decided = append(decided, fmt.Sprintf("%s in %s, begun at %s, with markers due in %d topics",
				txn.TransactionalID, txn.State, time.UnixMilli(txn.StartTimestamp).Format(time.StampMilli), len(txn.Topics)))
		}
	}
	return decided, nil
}

// moveCoordinators gives each partition of the transaction log another leader. Unlike a restart, that works while a broker is down.
func (s *site) moveCoordinators(raw *kgo.Client) {
	for _, p := range s.transactionLogPartitions(raw) {
		at := slices.IndexFunc(p.ISR, func(broker int32) bool { return broker != p.Leader })
		if at < 0 {
			s.Fatalf("%s-%d has only its leader in sync", transactionLog, p.Partition)
		}
		successor := p.ISR[at]
		others := slices.DeleteFunc(p.Replicas, func(broker int32) bool { return broker == successor })
		replicas := append([]int32{successor}, others...)
		kit.Await(s, hangTime, fmt.Sprintf("broker %d leads %s-%d", successor, transactionLog, p.Partition), func() bool {
			err := electFirst(s.Context(), raw, p.Partition, replicas)
			if err != nil {
				s.log.Printf("move %s-%d: %v", transactionLog, p.Partition, err)
			}
			return err == nil
		})
	}
}

func (s *site) transactionLogPartitions(raw *kgo.Client) []kmsg.MetadataResponseTopicPartition {
	request := &kmsg.MetadataRequest{Topics: []kmsg.MetadataRequestTopic{{Topic: new(transactionLog)}}}
	return kit.Must(request.RequestWith(s.Context(), raw))(s).Topics[0].Partitions
}

// electFirst puts the replicas of a partition of the transaction log in a new order, and makes the first one its leader.
func electFirst(ctx context.Context, raw *kgo.Client, partition int32, replicas []int32) error {
	reorder := kmsg.NewPtrAlterPartitionAssignmentsRequest()
	reorder.Topics = []kmsg.AlterPartitionAssignmentsRequestTopic{{
		Topic: transactionLog, Partitions: []kmsg.AlterPartitionAssignmentsRequestTopicPartition{{Partition: partition, Replicas: replicas}},
	}}
	reordered, err := reorder.RequestWith(ctx, raw)
	if err != nil {
		return err
	}
	if err := kerr.ErrorForCode(reordered.ErrorCode); err != nil {
		return err
	}
	if err := kerr.ErrorForCode(reordered.Topics[0].Partitions[0].ErrorCode); err != nil {
		return err
	}

	elect := kmsg.NewPtrElectLeadersRequest()
	elect.Topics = []kmsg.ElectLeadersRequestTopic{{Topic: transactionLog, Partitions: []int32{partition}}}
	elected, err := elect.RequestWith(ctx, raw)
	if err != nil {
		return err
	}
	if err := kerr.ErrorForCode(elected.ErrorCode); err != nil {
		return err
	}
	if err := kerr.ErrorForCode(elected.Topics[0].Partitions[0].ErrorCode); !errors.Is(err, kerr.ElectionNotNeeded) {
		return err
	}
	return nil
}
