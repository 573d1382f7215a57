package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/base/usercode"
	"github.com/runnelmq/runnel/internal/bound"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/batch"
	"github.com/runnelmq/runnel/internal/tool/move"
	"github.com/runnelmq/runnel/stream"
)

// moveID is the transactional id of all moves. It gives each run the same producer id with a higher epoch.
const moveID = "runnel.move"

// moveTarget implements move.Target. Its batches are idempotent, but not transactional. Its fence is the marker of an
// empty transaction, after which a partition refuses batches of lower epochs.
type moveTarget struct {
	producer *producer
	id       producerID
	leased   chan *conn // idle; a broker serves a connection's requests one by one
	topics   sync.Map   // name → metadata
}

// OpenMove implements move.Opener.
func (a admin) OpenMove(ctx context.Context, c stream.Compression) (move.Target, error) {
	ctx = usercode.OrBackground(ctx)
	p, err := a.client.NewProducer(bound.Exempt(ctx), stream.ProducerConfig{TransactionalID: moveID, Compression: c})
	if err != nil {
		return nil, err
	}
	m := &moveTarget{producer: p.(*producer), id: p.(*producer).session.id, leased: make(chan *conn, 2)}
	for range cap(m.leased) {
		leased, err := a.client.newLeasedConn(func() error { return m.Check(ctx) })
		if err != nil {
			m.Close()
			return nil, err
		}
		m.leased <- leased
	}
	return m, nil
}

func (m *moveTarget) Close() {
	_ = m.producer.Close(context.Background()) // it buffers nothing
	for len(m.leased) > 0 {
		(<-m.leased).Close()
	}
}

func (m *moveTarget) Stamp() move.Stamp { return move.Stamp{ID: m.id.id, Epoch: m.id.epoch} }

// Check returns ErrFenced if another move has started, which has raised the epoch of moveID.
func (m *moveTarget) Check(ctx context.Context) error {
	req := &kmsg.DescribeTransactionsRequest{TransactionalIDs: []string{moveID}}
	return query(ctx, m.producer.conn, req, func(resp *kmsg.DescribeTransactionsResponse) error {
		if len(resp.TransactionStates) == 0 {
			return errNoResponse
		}
		t := resp.TransactionStates[0]
		if t.ErrorCode == kerr.TransactionalIDNotFound.Code {
			return errMoveExpired
		}
		if t.ErrorCode == 0 && (producerID{t.ProducerID, t.ProducerEpoch}) != m.id {
			m.producer.session.fenced.Store(true)
		}
		return cmp.Or(m.producer.session.checkFenced(), codeError(t.ErrorCode, moveID, nil))
	})
}

var errMoveExpired = fmt.Errorf("%w: the epoch of transactional id %s has expired", move.ErrInterrupted, moveID)

// Fence commits an empty transaction in the partitions. Its markers make them refuse the batches of earlier runs.
func (m *moveTarget) Fence(ctx context.Context, tps []stream.TopicPartition) error {
	t := m.producer.newTransaction()
	id, err := t.addPartitions(ctx, tps...)
	if err != nil {
		return err
	}
	if err = t.coordinate(ctx, func(*txnSession) error { return t.commit(ctx) }); err == nil && id != m.id {
		m.id = id
		return errMoveExpired
	}
	return err
}

// Limits returns the size limits for batches. BatchBytes leaves room in a request for the longest topic name.
func (m *moveTarget) Limits() move.Limits {
	const longestName = 249
	messageBytes, _ := strconv.Atoi(m.producer.client.options.TopicDefaults["max.message.bytes"])
	return move.Limits{BatchBytes: m.producer.requestRoom - inRequest("", longestName), MessageBytes: messageBytes}
}

// Alter changes a topic's settings. It sends only those that differ, so a policy cannot refuse a topic that already has them all.
func (m *moveTarget) Alter(ctx context.Context, topic string, set map[string]string, unset []string) error {
	changes, err := m.changes(ctx, topic, set, unset)
	if err != nil || len(changes) == 0 {
		return err
	}
	return m.producer.client.admin().alterSettings(ctx, topicResource(topic), changes)
}

func (m *moveTarget) CheckAlter(ctx context.Context, topic string, set map[string]string, unset []string) error {
	changes, err := m.changes(ctx, topic, set, unset)
	if err != nil || len(changes) == 0 {
		return err
	}
	err = m.producer.client.admin().requestSettings(ctx, topicResource(topic), changes, validate)
	if err != nil {
		return fmt.Errorf("%s: %w", strings.Join(slices.Sorted(maps.Keys(changes)), ", "), kafka.Certain(err))
	}
	return nil
}

func (m *moveTarget) FitAge(ctx context.Context, topic string, settings map[string]string) {
	m.producer.client.admin().fitNewAge(ctx, topic, settings)
}

// changes returns those settings of a call of Alter that the topic does not have yet.
func (m *moveTarget) changes(
	ctx context.Context, topic string, set map[string]string, unset []string,
) (map[string]string, error) {
	a := m.producer.client.admin()
	want, err := a.wantedSettings(set, unset)
	if err != nil {
		return nil, err
	}
	_, own, err := a.conn.settings(ctx, topicResource(topic))
	return newValues(settingChanges(own, want)), err
}

// CheckSequences checks that sequencesTopic is usable, or could be created. It does not create the topic, since the source may have
// no named producers.
func (m *moveTarget) CheckSequences(ctx context.Context) error {
	s := newSequences(m.producer)
	_, err := m.producer.conn.lookup(ctx, s.sequences.tp)
	if errors.Is(err, kafka.ErrUnknownTopic) {
		a := m.producer.client.admin()
		return a.createTopic(ctx, sequencesTopic, a.sequencesConfig(), validate)
	} else if err != nil {
		return err
	}
	return s.ensureTopic(ctx)
}

// SetSequences writes named producers' sequences to sequencesTopic, where they look for them on the cluster.
func (m *moveTarget) SetSequences(ctx context.Context, byName map[string]map[stream.TopicPartition]int64) error {
	s := newSequences(m.producer)
	store, stamp := s.sequences.tp, m.Stamp()
	if err := s.ensureTopic(ctx); err != nil {
		return err
	}
	if err := m.Fence(ctx, []stream.TopicPartition{store}); err != nil {
		return err
	}

	for name, last := range byName {
		topics, err := m.producer.conn.lookup(ctx, partitionsOf(last)...)
		if err != nil {
			return err
		}
		next := map[stream.TopicPartition]storedSequence{}
		for tp, sequence := range last {
			next[tp] = storedSequence{topics[tp.Topic].id, sequence}
		}
		for _, b := range s.encode(name, next) {
			w := move.Write{To: store, Stamp: stamp, Batch: b.builder.Seal(batch.NoProducer())}
			m.Append(ctx, &w)
			if w.Err != nil {
				return w.Err
			}
			stamp = stamp.After(int64(b.builder.Count()))
		}
	}
	return nil
}

// CheckQueues returns ErrUnsupported unless the cluster has share groups.
func (m *moveTarget) CheckQueues(ctx context.Context) error {
	if c := m.producer.client; c.options.FullQueues && c.elected() != nil {
		return errNoShareGroups
	}
	req := kmsg.NewPtrApiVersionsRequest()
	req.ClientSoftwareName = "runnel"
	req.ClientSoftwareVersion = "1"
	return query(ctx, m.producer.conn, req, func(resp *kmsg.ApiVersionsResponse) error {
		for _, f := range resp.FinalizedFeatures {
			if f.Name == "share.version" && f.MaxVersionLevel > 0 {
				return nil
			}
		}
		return cmp.Or(codeError(resp.ErrorCode, "API versions", nil),
			fmt.Errorf("%w: the cluster has no share groups", kafka.ErrUnsupported))
	})
}

func (m *moveTarget) SetQueueStart(ctx context.Context, queue string, o stream.Offsets) error {
	return m.producer.conn.setQueueStart(ctx, queue, o)
}
