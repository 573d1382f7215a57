package cluster

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/kafka"
)

type producerID struct {
	id    int64
	epoch int16
}

var noProducerID = producerID{-1, -1}

// initProducerID returns a new id or epoch, and aborts the open transaction of name. Given the current id, it fails if
// another producer has taken over (KIP-360). Given noProducerID, it takes over.
func (c *conn) initProducerID(
	ctx context.Context, name string, timeout time.Duration, current producerID,
) (id producerID, err error) {
	req := &kmsg.InitProducerIDRequest{
		TransactionalID: nullable(name), TransactionTimeoutMillis: millis(timeout),
		ProducerID: current.id, ProducerEpoch: current.epoch,
	}
	err = query(ctx, c, req, func(resp *kmsg.InitProducerIDResponse) error {
		id = producerID{resp.ProducerID, resp.ProducerEpoch}
		return codeError(resp.ErrorCode, cmp.Or(name, "producer id"), nil)
	})
	return id, err
}

// awaitMarkers waits until the last transaction of name is visible. Kafka answers EndTxn before it writes the markers.
func (c *conn) awaitMarkers(ctx context.Context, name string) error {
	return c.queryTxnState(ctx, name, func(state string) error {
		if strings.HasPrefix(state, "Prepare") {
			return fmt.Errorf("%w: the transaction is in state %s", errNotYet, state)
		}
		return nil
	})
}

// queryTxnState is query for the state of a transactional id, which is "" if the coordinator does not know it.
func (c *conn) queryTxnState(ctx context.Context, name string, handle func(state string) error) error {
	req := &kmsg.DescribeTransactionsRequest{TransactionalIDs: []string{name}}
	return query(ctx, c, req, func(resp *kmsg.DescribeTransactionsResponse) error {
		if len(resp.TransactionStates) == 0 {
			return errNoResponse
		}
		switch t := resp.TransactionStates[0]; t.ErrorCode {
		case 0:
			return handle(t.State)
		case kerr.TransactionalIDNotFound.Code:
			return handle("")
		default:
			return codeError(t.ErrorCode, name, nil)
		}
	})
}

// txnSession is a producer's hold on a transactional id.
type txnSession struct {
	p       *producer
	name    string
	fenced  atomic.Bool
	endTxns atomic.Int64 // requests written, including franz-go's own retries
	// stale means that the next transaction needs a new epoch. Otherwise a request of the last one that is still in the
	// network could become part of it.
	stale atomic.Bool

	busy semaphore // held during requests to the coordinator; guards id
	id   producerID
}

// OnBrokerWrite implements kgo.HookBrokerWrite.
func (s *txnSession) OnBrokerWrite(_ kgo.BrokerMetadata, key int16, _ int, _, _ time.Duration, _ error) {
	if key == int16(kmsg.EndTxn) {
		s.endTxns.Add(1)
	}
}

func (s *txnSession) checkFenced() error {
	if s.fenced.Load() {
		return fmt.Errorf("%w: transactional id %s", kafka.ErrFenced, kafka.Printable(s.name))
	}
	return nil
}

// renew obtains a new epoch; busy is held.
func (s *txnSession) renew(ctx context.Context) error {
	if err := s.checkFenced(); err != nil {
		return err
	}
	s.stale.Store(true)
	if err := s.forgetIfExpired(ctx); err != nil {
		return err
	}
	id, err := s.p.conn.initProducerID(ctx, s.name, s.p.cfg.TransactionTimeout, s.id)
	if s.stale.Store(err != nil); err == nil {
		s.id = id
	}
	s.fenced.Store(isStaleProducer(err))
	return cmp.Or(s.checkFenced(), err)
}

// forgetIfExpired drops a producer id that the coordinator has forgotten. Kafka would replace it, but would answer a
// retry of that request with PRODUCER_FENCED.
func (s *txnSession) forgetIfExpired(ctx context.Context) error {
	if s.id == noProducerID {
		return nil
	}
	return s.p.conn.queryTxnState(ctx, s.name, func(state string) error {
		if state == "" {
			s.id = noProducerID
		}
		return nil
	})
}

// isStaleProducer reports whether the broker no longer accepts a producer's id or epoch.
func isStaleProducer(err error) bool {
	return isAny(err, kerr.ProducerFenced, kerr.InvalidProducerEpoch, kerr.InvalidTxnState,
		kerr.InvalidProducerIDMapping, kerr.UnknownProducerID)
}

// diagnose explains an error for which isStaleProducer holds; busy is held. Kafka has the same codes for a fenced
// producer and for a transaction that timed out, but only the second gets a new epoch.
func (s *txnSession) diagnose(ctx context.Context, cause error) error {
	_ = s.renew(ctx) // if there is no answer, the next transaction asks again
	return cmp.Or(s.checkFenced(), fmt.Errorf("%w: the cluster ended it, after TransactionTimeout (%v) or on request: %v",
		kafka.ErrTxnAborted, s.p.cfg.TransactionTimeout, cause))
}
