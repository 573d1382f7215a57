package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/tool/move"
	"github.com/runnelmq/runnel/log"
	"github.com/runnelmq/runnel/stream"
)

// moveLease is how long a connection is written to without asking whether another move has taken over.
const moveLease = time.Second

// leasedConn is a connection that checks, before it writes, that no other move has taken over. It stops a run that was suspended
// and has resumed. A partition remembers the switch's fence for only a day. By then the broker has closed the idle connection, and
// a new connection starts with a check, whatever the clocks say.
type leasedConn struct {
	net.Conn
	check   func() error
	checked time.Time
}

// Write first checks that the move is not fenced, unless it has done so within moveLease.
func (c *leasedConn) Write(p []byte) (int, error) {
	// The monotonic clock stops while the machine sleeps.
	if now := time.Now(); max(now.Sub(c.checked), now.Round(0).Sub(c.checked)) > moveLease {
		if err := c.check(); err != nil {
			return 0, err
		}
		c.checked = now
	}
	return c.Conn.Write(p)
}

// newLeasedConn returns connections that write only while check succeeds.
func (c *clusterClient) newLeasedConn(check func() error) (*conn, error) {
	dial := func(ctx context.Context, network, address string) (net.Conn, error) {
		nc, err := c.dial(ctx, network, address)
		if err != nil {
			return nil, err
		}
		return &leasedConn{Conn: nc, check: check}, nil
	}
	return c.newConn(kgo.Dialer(dial), kgo.BrokerMaxWriteBytes(1<<30))
}

// locate returns a partition's leader and topic id.
func (m *moveTarget) locate(ctx context.Context, tp stream.TopicPartition) (leader int, id [16]byte, err error) {
	cached, _ := m.topics.Load(tp.Topic)
	topics, _ := cached.(metadata)
	if topics == nil || topics.check(tp) != nil {
		if topics, err = m.producer.conn.lookup(ctx, tp); err != nil {
			return 0, id, err
		}
		m.topics.Store(tp.Topic, topics)
	}

	if topics.leader(tp) < 0 {
		err = codeError(kerr.LeaderNotAvailable.Code, tp, nil)
	}
	return int(topics.leader(tp)), topics[tp.Topic].id, err
}

// retry repeats attempt like conn.retry. After each transient failure it forgets the leaders, and refreshes the brokers' addresses
// in c.
func (m *moveTarget) retry(ctx context.Context, c *conn, attempt func(context.Context) error) error {
	return m.producer.conn.retry(ctx, func(ctx context.Context) error {
		err := attempt(ctx)
		if isTransient(err) {
			m.topics.Clear()
			_, _ = c.brokers(ctx)
		}
		return err
	})
}

// Append writes batches, to all leaders at once, and stores each result in its Write. It repeats only those that are
// certainly not in the log.
func (m *moveTarget) Append(ctx context.Context, ws ...*move.Write) {
	var wg sync.WaitGroup
	for _, w := range ws {
		w.Batch.SetProducer(w.Stamp.ID, w.Stamp.Epoch, w.Stamp.Sequence)
		if m.producer.config.Compression != stream.CompressionNone {
			wg.Go(func() { w.Batch = m.producer.compress(w.Batch) })
		}
	}
	wg.Wait()
	ws = slices.DeleteFunc(slices.Clone(ws), func(w *move.Write) bool {
		w.Err = m.producer.client.options.checkAlone(w.To.Topic, len(w.Batch), m.producer.requestRoom)
		return w.Err != nil
	})

	// Each call has connections of its own while it runs, so that two calls overlap.
	c := <-m.leased
	defer func() { m.leased <- c }()
	err := m.retry(ctx, c, func(limited context.Context) error {
		deadline, _ := limited.Deadline()
		byLeader := map[int][]*move.Write{}
		for _, w := range ws {
			leader, _, err := m.locate(limited, w.To)
			w.Err = err
			if err == nil {
				byLeader[leader] = append(byLeader[leader], w)
			}
		}
		for leader, ws := range byLeader {
			wg.Go(func() { m.produceOnce(ctx, c, leader, ws, deadline) })
		}
		wg.Wait()
		for _, w := range ws {
			if isUnwritable(w.Err) && m.producer.client.mayHaveOldSettings(w.To.Topic) {
				w.Err = fmt.Errorf("%w: %v", errNotYet, w.Err)
			}
		}
		ws = slices.DeleteFunc(ws, func(w *move.Write) bool { return !isTransient(w.Err) })
		if len(ws) > 0 {
			return ws[0].Err
		}
		return nil
	})
	for _, w := range ws {
		w.Err = err
	}
}

// produceOnce sends batches to their leader without a retry, in several requests if they exceed MaxRequestBytes. Batches that
// are too large for a slow link get time beyond the deadline, unless the program has set RequestTimeout.
func (m *moveTarget) produceOnce(ctx context.Context, c *conn, leader int, ws []*move.Write, deadline time.Time) {
	req := &kmsg.ProduceRequest{Acks: -1, TimeoutMillis: millis(replicationTimeout)}
	size := 0
	sent := map[stream.TopicPartition]*move.Write{}
	for i, w := range ws {
		grown := size + inRequest(w.To.Topic, len(w.Batch))
		if i > 0 && grown > m.producer.requestRoom {
			m.produceOnce(ctx, c, leader, ws[i:], deadline)
			break
		}
		size = grown
		sent[w.To] = w
	}

	for topic, ps := range byTopic(partitionsOf(sent)) {
		t := kmsg.ProduceRequestTopic{Topic: topic}
		for _, n := range ps {
			t.Partitions = append(t.Partitions,
				kmsg.ProduceRequestTopicPartition{Partition: n, Records: sent[partition(topic, n)].Batch})
		}
		req.Topics = append(req.Topics, t)
	}

	links := &m.producer.client.links
	if !m.producer.client.options.hasOwnTimeout {
		deadline = deadline.Add(links.to(int32(leader)).up.ExtraTime(requestBytes(ws)))
	}
	limited, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	start := time.Now()
	resp, err := req.RequestWith(limited, c.Broker(leader))
	up := &links.to(int32(leader)).up
	switch {
	case err == nil:
		up.Completed(size, time.Since(start))
	case limited.Err() != nil && ctx.Err() == nil: // the connection reports only its own timeouts
		up.TimedOut()
	}
	for i := 0; err == nil && i < len(resp.Topics); i++ {
		for _, p := range resp.Topics[i].Partitions {
			if w := sent[partition(resp.Topics[i].Topic, p.Partition)]; w != nil {
				w.Base = p.BaseOffset
				w.Err = appendError(codeError(p.ErrorCode, w.To, p.ErrorMessage))
				delete(sent, w.To)
			}
		}
	}
	for _, w := range sent {
		w.Err = appendError(cmp.Or(produceError(err, size), errNoResponse))
	}
}

func requestBytes(ws []*move.Write) (size int) {
	for _, w := range ws {
		size += inRequest(w.To.Topic, len(w.Batch))
	}
	return size
}

// appendError translates the error of a batch for package move. The result is transient only if the batch is certainly not in the
// log.
func appendError(err error) error {
	switch {
	case errors.Is(err, kafka.ErrFenced):
		return fmt.Errorf("%w: transactional id %s", kafka.ErrFenced, moveID)
	case isStaleProducer(err), isAny(err, kerr.OutOfOrderSequenceNumber, kerr.DuplicateSequenceNumber):
		// The stamp may be an earlier run's, so only Check can tell whether this one is fenced.
		return fmt.Errorf("%w: %v", move.ErrSequence, err)
	case errors.Is(err, kerr.InvalidTimestamp):
		return fmt.Errorf("%w; raise the topic's limits on the cluster (%s), and repeat the move", err, timestampLimits)
	case isTransient(err) && !isRefusal(err), errors.Is(err, errMoveExpired):
		return fmt.Errorf("%w: %v", move.ErrInterrupted, err)
	}
	return err
}

// Scan visits the batches from offset from up to to, checked and decompressed. It skips markers and empty batches.
func (m *moveTarget) Scan(
	ctx context.Context, tp stream.TopicPartition, from, to int64, visit func(batch.Batch) error,
) error {
	var decompressor batch.Decompressor
	var buf []byte
	for from < to {
		data, err := m.fetch(ctx, tp, from)
		if err != nil {
			return err
		}
		for first := true; from < to; first = false {
			size, err := batch.Peek(data)
			if !first && (err != nil || size > len(data)) { // a response may end within a batch
				break
			}
			b := batch.Batch(data[:min(size, len(data))])
			if err = cmp.Or(err, batch.Check(b)); err == nil && b.Codec() != batch.None {
				if b, err = decompressor.Decompress(b, &buf, log.MaxDecompressed); err == nil {
					b.UpdateCRC()
				}
			}
			if err != nil || b.LastOffset() < from {
				return fmt.Errorf("%w: the cluster's batch at offset %d is unreadable: %v",
					move.ErrConflict, from, cmp.Or(err, batch.ErrHeader))
			}
			if b.BaseOffset() < to && !b.Control() && !b.Empty() {
				if err := visit(b); err != nil {
					return err
				}
			}
			from = b.LastOffset() + 1
			data = data[size:]
		}
	}
	return nil
}

// fetch returns at least one batch, as it is stored.
func (m *moveTarget) fetch(ctx context.Context, tp stream.TopicPartition, from int64) (data []byte, err error) {
	err = m.retry(ctx, m.producer.conn, func(limited context.Context) error {
		leader, topicID, err := m.locate(limited, tp)
		if err != nil {
			return err
		}
		links := &m.producer.client.links
		req := kmsg.NewPtrFetchRequest()
		p := kmsg.NewFetchRequestTopicPartition()
		p.Partition = tp.Partition
		p.FetchOffset = from
		p.PartitionMaxBytes = int32(min(move.ScanBytes, links.to(int32(leader)).down.Limit()))
		req.Topics = []kmsg.FetchRequestTopic{
			{Topic: tp.Topic, TopicID: topicID, Partitions: []kmsg.FetchRequestTopicPartition{p}},
		}
		fetching, cancel := m.producer.client.extend(ctx, limited)
		defer cancel()
		resp, err := req.RequestWith(fetching, m.producer.conn.Broker(leader))
		if err != nil {
			return requestError(err)
		}
		if len(resp.Topics) != 1 || len(resp.Topics[0].Partitions) != 1 {
			return cmp.Or(codeError(resp.ErrorCode, tp, nil), errNoResponse)
		}
		got := resp.Topics[0].Partitions[0]
		data = got.RecordBatches
		if got.ErrorCode == 0 && len(data) == 0 {
			return fmt.Errorf("%w: %s has nothing at offset %d", errNotYet, tp, from)
		}
		return codeError(got.ErrorCode, tp, nil)
	})
	return data, err
}
