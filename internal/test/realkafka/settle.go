package realkafka

import (
	"crypto/rand"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// A broker goes on with some requests after its response. The functions of this file wait for that in real time.

// settleMetadata waits until the broker has applied all that its controller has decided. The broker takes the decisions
// in batches, and shows a batch before it applies it. So the second of two further changes shows only afterwards.
func (l *link) settleMetadata() error {
	for range 2 {
		if err := l.awaitNewQuota(); err != nil {
			return err
		}
	}
	return nil
}

// awaitNewQuota makes a change that concerns no client, and waits until the broker shows it.
func (l *link) awaitNewQuota() error {
	name := rand.Text()
	change := &kmsg.AlterClientQuotasRequest{Entries: []kmsg.AlterClientQuotasRequestEntry{{
		Entity: []kmsg.AlterClientQuotasRequestEntryEntity{{Type: "user", Name: &name}},
		Ops:    []kmsg.AlterClientQuotasRequestEntryOp{{Key: "controller_mutation_rate", Value: 1}},
	}}}
	if _, err := l.roundTrip(request{body: change}); err != nil {
		return err
	}
	return l.await("the broker shows a new quota", func() (bool, error) {
		quotas, err := ask[*kmsg.DescribeClientQuotasResponse](l, &kmsg.DescribeClientQuotasRequest{
			Components: []kmsg.DescribeClientQuotasRequestComponent{{EntityType: "user", Match: &name}},
		})
		return err == nil && len(quotas.Entries) > 0, err
	})
}

// settleTransaction waits until the markers of a transaction that has ended are written.
func (l *link) settleTransaction(id string) error {
	return l.await("the transaction has its markers", func() (bool, error) {
		found, err := ask[*kmsg.DescribeTransactionsResponse](l, &kmsg.DescribeTransactionsRequest{TransactionalIDs: []string{id}})
		return err == nil && !strings.HasPrefix(found.TransactionStates[0].State, "Prepare"), err
	})
}

// initProducer repeats InitProducerID while the coordinator loads, fetches ids or aborts the last transaction.
func (l *link) initProducer(r request) (frame []byte, err error) {
	err = l.await("the producer has an id", func() (_ bool, err error) {
		var response *kmsg.InitProducerIDResponse
		response, frame, err = exchange[*kmsg.InitProducerIDResponse](l, r)
		return err == nil && !kerr.IsRetriable(kerr.ErrorForCode(response.ErrorCode)) &&
			response.ErrorCode != kerr.ConcurrentTransactions.Code, err
	})
	return frame, err
}

// fence aborts the open transaction of an id, if there is one.
func (l *link) fence(id string) error {
	_, err := l.initProducer(request{body: &kmsg.InitProducerIDRequest{
		Version: 2, TransactionalID: &id, TransactionTimeoutMillis: 1000,
	}})
	return err
}

func (l *link) describeGroup(name string) (group kmsg.DescribeGroupsResponseGroup, err error) {
	found, err := ask[*kmsg.DescribeGroupsResponse](l, &kmsg.DescribeGroupsRequest{Version: 4, Groups: []string{name}})
	if err != nil {
		return group, err
	}
	return found.Groups[0], nil
}

// startCoordinators has the broker create and load their topics, which it does on first use.
func (l *link) startCoordinators() error {
	const name = "first"
	for kind := range int8(2) {
		find := &kmsg.FindCoordinatorRequest{Version: 2, CoordinatorKey: name, CoordinatorType: kind}
		if _, err := l.roundTrip(request{body: find}); err != nil {
			return err
		}
	}
	if err := l.fence(name); err != nil {
		return err
	}
	return l.await("the groups are loaded", func() (bool, error) {
		group, err := l.describeGroup(name)
		return group.ErrorCode == 0, err
	})
}

// abortTransactions keeps their markers out of later topics with the same names.
func (l *link) abortTransactions() error {
	open, err := ask[*kmsg.ListTransactionsResponse](l, &kmsg.ListTransactionsRequest{StateFilters: []string{"Ongoing"}})
	if err != nil {
		return err
	}
	for _, txn := range open.TransactionStates {
		if err := l.fence(txn.TransactionalID); err != nil {
			return err
		}
	}
	return nil
}

func (l *link) deleteGroups() error {
	return l.await("all groups are deleted", func() (bool, error) {
		all, err := ask[*kmsg.ListGroupsResponse](l, &kmsg.ListGroupsRequest{Version: 3})
		if err != nil || len(all.Groups) == 0 {
			return true, err
		}
		return false, l.deleteGroup(all.Groups[0].Group)
	})
}

func (l *link) deleteGroup(name string) error {
	group, err := l.describeGroup(name)
	if err != nil {
		return err
	}
	for _, member := range group.Members {
		leave := &kmsg.LeaveGroupRequest{Version: 2, Group: name, MemberID: member.MemberID}
		if _, err := l.roundTrip(request{body: leave}); err != nil {
			return err
		}
	}
	_, err = l.roundTrip(request{body: &kmsg.DeleteGroupsRequest{Version: 1, Groups: []string{name}}})
	return err
}

func (l *link) deleteTopics() error {
	all, err := ask[*kmsg.MetadataResponse](l, &kmsg.MetadataRequest{Version: 9})
	if err != nil {
		return err
	}
	deletion := &kmsg.DeleteTopicsRequest{Version: 4, TimeoutMillis: int32(hang.Milliseconds())}
	for _, topic := range slices.DeleteFunc(all.Topics, func(t kmsg.MetadataResponseTopic) bool { return t.IsInternal }) {
		deletion.TopicNames = append(deletion.TopicNames, *topic.Topic)
	}
	if _, err := l.roundTrip(request{body: deletion}); err != nil {
		return err
	}
	return l.settleMetadata()
}
