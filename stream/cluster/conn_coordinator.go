package cluster

import (
	"cmp"
	"context"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// coordinatorKey is a group or a transactional id.
type coordinatorKey struct {
	kind int8
	name string
}

// Kinds of coordinators in FindCoordinator.
const (
	ofGroup       = 0
	ofTransaction = 1
)

// Request sends a request to the broker that serves it. It looks up coordinators itself, because for several kinds of request
// franz-go keeps a dead coordinator in its cache forever. Call it inside retry, which forgets coordinators that have moved.
func (c *conn) Request(ctx context.Context, req kmsg.Request) (kmsg.Response, error) {
	kind, names := coordinated(req)
	if len(names) > 1 && kind == ofTransaction {
		return c.describeTransactions(ctx, names)
	}
	if len(names) != 1 {
		return c.Client.Request(ctx, req)
	}

	key := coordinatorKey{kind, names[0]}
	id, err := c.coordinator(ctx, key)
	if err != nil {
		return nil, err
	}
	return c.askCoordinator(ctx, id, req)
}

// askCoordinator sends a request once. After a lost connection it forgets the coordinators, so that the retry looks for
// them again.
func (c *conn) askCoordinator(ctx context.Context, id int, req kmsg.Request) (kmsg.Response, error) {
	resp, err := c.Broker(id).Request(ctx, req)
	if isTransient(requestError(err)) {
		c.coordinators.Clear()
		_, _ = c.brokers(ctx) // the broker may have a new address
	}
	return resp, err
}

// coordinator returns the id of the broker that coordinates a group or a transactional id. It caches the result.
func (c *conn) coordinator(ctx context.Context, key coordinatorKey) (int, error) {
	if id, ok := c.coordinators.Load(key); ok {
		return id.(int), nil
	}
	req := &kmsg.FindCoordinatorRequest{CoordinatorType: key.kind, CoordinatorKey: key.name}
	resp, err := req.RequestWith(ctx, c.Client)
	if err != nil {
		return 0, err
	}
	if resp.ErrorCode != 0 || resp.NodeID < 0 {
		return 0, cmp.Or(kerr.ErrorForCode(resp.ErrorCode), errNoResponse)
	}
	c.coordinators.Store(key, int(resp.NodeID))
	return int(resp.NodeID), nil
}

// describeTransactions sends one request to each coordinator of the ids, and joins the responses.
func (c *conn) describeTransactions(ctx context.Context, ids []string) (kmsg.Response, error) {
	req := &kmsg.FindCoordinatorRequest{CoordinatorType: ofTransaction, CoordinatorKeys: ids}
	found, err := req.RequestWith(ctx, c.Client)
	if err != nil {
		return nil, err
	}
	byBroker := map[int32][]string{}
	for _, at := range found.Coordinators {
		if at.ErrorCode != 0 {
			return nil, kerr.ErrorForCode(at.ErrorCode)
		}
		byBroker[at.NodeID] = append(byBroker[at.NodeID], at.Key)
	}

	all := &kmsg.DescribeTransactionsResponse{}
	for id, ids := range byBroker {
		resp, err := c.askCoordinator(ctx, int(id), &kmsg.DescribeTransactionsRequest{TransactionalIDs: ids})
		if err != nil {
			return nil, err
		}
		states := resp.(*kmsg.DescribeTransactionsResponse).TransactionStates
		all.TransactionStates = append(all.TransactionStates, states...)
	}
	return all, nil
}

// coordinated returns the groups or transactional ids whose coordinators serve a request, if any.
func coordinated(req kmsg.Request) (kind int8, names []string) {
	switch r := req.(type) {
	case *kmsg.InitProducerIDRequest:
		if r.TransactionalID != nil {
			return ofTransaction, []string{*r.TransactionalID}
		}
	case *kmsg.AddPartitionsToTxnRequest:
		return ofTransaction, []string{r.TransactionalID}
	case *kmsg.AddOffsetsToTxnRequest:
		return ofTransaction, []string{r.TransactionalID}
	case *kmsg.EndTxnRequest:
		return ofTransaction, []string{r.TransactionalID}
	case *kmsg.DescribeTransactionsRequest:
		return ofTransaction, r.TransactionalIDs
	case *kmsg.ConsumerGroupHeartbeatRequest:
		names = []string{r.Group}
	case *kmsg.JoinGroupRequest:
		names = []string{r.Group}
	case *kmsg.SyncGroupRequest:
		names = []string{r.Group}
	case *kmsg.HeartbeatRequest:
		names = []string{r.Group}
	case *kmsg.LeaveGroupRequest:
		names = []string{r.Group}
	case *kmsg.OffsetCommitRequest:
		names = []string{r.Group}
	case *kmsg.TxnOffsetCommitRequest:
		names = []string{r.Group}
	case *kmsg.OffsetFetchRequest:
		names = []string{r.Group}
	case *kmsg.OffsetDeleteRequest:
		names = []string{r.Group}
	case *kmsg.DescribeGroupsRequest:
		names = r.Groups
	case *kmsg.ConsumerGroupDescribeRequest:
		names = r.Groups
	case *kmsg.DeleteGroupsRequest:
		names = r.Groups
	case *kmsg.ShareGroupHeartbeatRequest:
		names = []string{r.GroupID}
	case *kmsg.ShareGroupDescribeRequest:
		names = r.GroupIDs
	case *kmsg.AlterShareGroupOffsetsRequest:
		names = []string{r.GroupID}
	case *kmsg.DeleteShareGroupOffsetsRequest:
		names = []string{r.GroupID}
	case *kmsg.DescribeShareGroupOffsetsRequest:
		for _, g := range r.Groups {
			names = append(names, g.GroupID)
		}
	}
	return ofGroup, names
}
