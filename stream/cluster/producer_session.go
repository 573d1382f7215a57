package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/kafka"
)

// producerID is what Kafka knows a producer by. A higher epoch of the same id fences the lower ones.
type producerID struct {
	id    int64
	epoch int16
}

var noProducerID = producerID{-1, -1}

// initProducerID returns a new producer id or epoch, and aborts the open transaction of name. If current is the producer's present
// id, the call fails if another producer has taken over (KIP-360). If current is noProducerID, the call takes over.
func (c *conn) initProducerID(
	ctx context.Context, name string, timeout time.Duration, current producerID,
) (id producerID, err error) {
	err = c.retry(ctx, func(ctx context.Context) (err error) {
		id, err = c.requestProducerID(ctx, name, timeout, current)
		return err
	})
	return id, err
}

// requestProducerID is one attempt of initProducerID.
func (c *conn) requestProducerID(
	ctx context.Context, name string, timeout time.Duration, current producerID,
) (producerID, error) {
	resp, err := (&kmsg.InitProducerIDRequest{
		TransactionalID: nullable(name), TransactionTimeoutMillis: millis(timeout),
		ProducerID: current.id, ProducerEpoch: current.epoch,
	}).RequestWith(ctx, c)
	if err != nil {
		return noProducerID, requestError(err)
	}
	return producerID{resp.ProducerID, resp.ProducerEpoch}, codeError(resp.ErrorCode, cmp.Or(name, "producer id"), nil)
}

// awaitMarkers waits until the last transaction of name has its markers. Kafka answers EndTxn before it writes the markers.
func (c *conn) awaitMarkers(ctx context.Context, name string) error {
	return c.retry(ctx, func(ctx context.Context) error {
		t, err := c.readTxnState(ctx, name)
		if errors.Is(err, kafka.ErrUnsupported) { // before Kafka 3.0 there is no way to tell, and the outcome is decided
			return nil
		}
		if strings.HasPrefix(t.state, "Prepare") {
			return codeError(kerr.ConcurrentTransactions.Code, name, &t.state)
		}
		return err
	})
}

// txnState is the coordinator's view of a transactional id.
type txnState struct {
	producerID
	state   string // "": it does not know the id
	timeout time.Duration
}

// readTxnState asks the coordinator once.
func (c *conn) readTxnState(ctx context.Context, name string) (txnState, error) {
	resp, err := (&kmsg.DescribeTransactionsRequest{TransactionalIDs: []string{name}}).RequestWith(ctx, c)
	if err != nil || len(resp.TransactionStates) == 0 {
		return txnState{}, cmp.Or(requestError(err), errNoResponse)
	}
	t := resp.TransactionStates[0]
	if t.ErrorCode == kerr.TransactionalIDNotFound.Code {
		return txnState{}, nil
	}
	state := txnState{
		producerID: producerID{t.ProducerID, t.ProducerEpoch},
		state:      t.State,
		timeout:    time.Duration(t.TimeoutMillis) * time.Millisecond,
	}
	return state, codeError(t.ErrorCode, name, nil)
}

// txnSession is a producer's hold on a transactional id.
type txnSession struct {
	producer *producer
	name     string
	fenced   atomic.Bool
	// stale means that the next transaction needs a new epoch. Otherwise a request of the last one that is still in the
	// network could become part of it.
	stale atomic.Bool

	busy         chans.Mutex // held during requests to the coordinator; guards the fields below
	id           producerID
	outcomes     txnOutcomes
	isOnRunnel   *bool                // nil until it matters
	warnedTopics []string             // see warnOfRights
	searchAfter  map[string]time.Time // by topic; see earlierTopicPause
}

func newTxnSession(p *producer, name string) *txnSession {
	s := &txnSession{producer: p, name: name, id: noProducerID, busy: make(chans.Mutex, 1), searchAfter: map[string]time.Time{}}
	s.outcomes.byTarget = map[txnTarget]*txnOutcome{}
	return s
}

// checkFenced returns ErrFenced once another producer has taken the transactional id.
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
	err := s.producer.conn.retry(ctx, s.requestEpoch)
	s.stale.Store(err != nil)
	s.fenced.Store(isStaleProducer(err))
	return cmp.Or(s.checkFenced(), err)
}

// requestEpoch is one attempt of renew.
//
// Only the coordinator that granted an epoch recognizes a retry of the request; its successor answers PRODUCER_FENCED. To tell a
// lost response from a real fence, the producer encodes in the transaction timeout how an epoch came about: the milliseconds are
// even after a takeover, and odd after a renewal. Only the holder of an epoch renews it, so if the next epoch has an odd timeout,
// it belongs to this producer.
func (s *txnSession) requestEpoch(ctx context.Context) error {
	if err := s.checkHolder(ctx); err != nil {
		return err
	}
	const even = 2 * time.Millisecond
	c := s.producer.conn
	timeout := max(s.producer.config.TransactionTimeout.Round(even), even)
	renewal := s.id != noProducerID
	if renewal {
		timeout -= time.Millisecond
	}

	id, err := c.requestProducerID(ctx, s.name, timeout, s.id)
	if renewal && isStaleProducer(err) {
		// The response to an earlier attempt may have been lost. If the next epoch has this timeout, it is this
		// producer's.
		t, unknown := c.readTxnState(ctx, s.name)
		id = producerID{s.id.id, s.id.epoch + 1}
		if (unknown != nil && !errors.Is(unknown, kafka.ErrUnsupported)) || t == (txnState{id, "Empty", timeout}) {
			err = unknown
		}
	}
	if err == nil {
		s.id = id
	}
	return err
}

// checkHolder handles the two cases in which Kafka must not be asked for a renewal. If the transactional id has expired, it turns
// the renewal into a takeover. If a newer instance has used the id for a transaction, it returns PRODUCER_FENCED. It also notes
// the outcome of the id's last transaction, which the coordinator forgets with the next epoch.
func (s *txnSession) checkHolder(ctx context.Context) error {
	t, err := s.producer.conn.readTxnState(ctx, s.name)
	if err == nil {
		s.outcomes.noteState(t, s.id)
	}
	switch {
	case s.id == noProducerID && !isTransient(err): // a takeover works without the answer
	case errors.Is(err, kafka.ErrUnsupported): // the renewal itself still refuses an old epoch
	case err != nil:
		return err
	case t.state == "": // Kafka would replace the expired id, but refuse a retry
		s.id = noProducerID
	case t.producerID != s.id && (t.state == "Ongoing" || t.isCommitted()):
		return kerr.ProducerFenced // Kafka would abort the newer instance's transaction before it checks the epoch
	}
	return nil
}

// isStaleProducer reports whether the broker no longer accepts a producer's id or epoch.
func isStaleProducer(err error) bool {
	return isAny(err, kerr.ProducerFenced, kerr.InvalidProducerEpoch, kerr.InvalidTxnState,
		kerr.InvalidProducerIDMapping, kerr.UnknownProducerID)
}
