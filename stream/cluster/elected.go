package cluster

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/group"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/workers/elected"
	"github.com/runnelmq/runnel/stream"
)

// On Kafka, the instances that have a queue with a keeper open elect one of themselves to run it. This file and elected_member.go
// send the requests of package elected.

func (c *clusterClient) newElected(tuning elected.Tuning) *elected.Queues {
	o := &c.options
	return elected.New(elected.Options{
		Cluster: electedCluster{c.newKeeperClient()}, ClientID: o.ClientID, CacheDir: o.CacheDir, TopicDefaults: o.TopicDefaults,
		Timeout: o.RequestTimeout, HasOwnTimeout: o.hasOwnTimeout, MetadataMaxAge: o.MetadataMaxAge, Logger: o.Logger, Tuning: tuning,
	})
}

// newKeeperClient returns the client of an electedCluster, which shares the connections of c.
func (c *clusterClient) newKeeperClient() *clusterClient {
	inner := newClient(c.seeds, c.options)
	inner.isElected = true
	inner.options.FullQueues = true // it writes the next jobs, with their ids and due times
	inner.conn = c.conn
	inner.connOptions = c.connOptions
	return inner
}

// electedCluster implements elected.Cluster. It has a client of its own, so that its producers stay out of the program's metrics,
// and can still be opened while the program's client drains its queues.
type electedCluster struct{ *clusterClient }

func (c electedCluster) Topics(ctx context.Context, names []string) (map[string]elected.Topic, error) {
	m, err := c.conn.metadata(ctx, names)
	topics := map[string]elected.Topic{}
	for name, t := range m {
		topics[name] = elected.Topic{ID: t.id, Leaders: t.leaders, Epochs: t.epochs}
		if cached, ok := c.topics.Load(name); ok && len(cached.(*cachedTopic).leaders) < len(t.leaders) {
			c.topicChanged(name)
		}
	}
	return topics, err
}

func (c electedCluster) CreateTopic(ctx context.Context, name string, partitions int, settings map[string]string) error {
	return c.admin().CreateOwnTopic(ctx, name, stream.TopicConfig{Partitions: partitions, Config: settings})
}

func (c electedCluster) IsDeleted(ctx context.Context, name string, id meta.TopicID) bool {
	brokers, _ := c.conn.brokers(ctx)
	for _, b := range brokers {
		m, err := readMetadata(ctx, c.conn.Broker(int(b.NodeID)), []string{name})
		if t, exists := m[name]; err != nil || (exists && (t.id == id || id == meta.TopicID{})) {
			return false
		}
	}
	return len(brokers) > 0
}

func (c electedCluster) Settings(ctx context.Context, topic string) (map[string]string, error) {
	all, _, err := c.conn.settings(ctx, topicResource(topic))
	return all, err
}

func (c electedCluster) CheckRights(ctx context.Context, byTopic map[string][]string) error {
	req := kmsg.NewPtrMetadataRequest()
	req.IncludeTopicAuthorizedOperations = true
	for _, name := range slices.Sorted(maps.Keys(byTopic)) {
		req.Topics = append(req.Topics, kmsg.MetadataRequestTopic{Topic: &name})
	}
	return query(ctx, c.conn, req, func(resp *kmsg.MetadataResponse) error {
		var missing []error
		for _, t := range resp.Topics {
			for _, right := range byTopic[orEmpty(t.Topic)] {
				operation, _ := kmsg.ParseACLOperation(right)
				if t.ErrorCode == 0 && t.AuthorizedOperations > 0 && t.AuthorizedOperations&(1<<operation) == 0 {
					missing = append(missing, fmt.Errorf("%w: the queue needs %s on the topic %s", ErrAccessDenied, right, *t.Topic))
				}
			}
		}
		return errors.Join(missing...)
	})
}

func (c electedCluster) LacksDeleteRecords(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, c.conn.timeout)
	defer cancel()
	return c.conn.lacks(ctx, kmsg.DeleteRecords)
}

func (c electedCluster) Ends(ctx context.Context, iso stream.Isolation, tps ...stream.TopicPartition) (stream.Offsets, error) {
	return c.conn.listOffsets(ctx, atEnd, iso, tps)
}

func (c electedCluster) HangingTxns(ctx context.Context, tps ...stream.TopicPartition) ([]elected.HangingTxn, error) {
	return c.admin().hangingTxns(ctx, tps...)
}

func (c electedCluster) Group(ctx context.Context, name string) (elected.Group, error) {
	g, err := describeBy(ctx, name, c.conn.describeClassicGroup, c.conn.describeConsumerGroup, c.conn.describeShareGroup)
	if errors.Is(err, kafka.ErrUnknownGroup) {
		return elected.Group{}, nil
	}
	if err != nil || g.Queue != nil {
		return elected.Group{IsShareGroup: g.Queue != nil}, err
	}
	stored, err := c.conn.storedOffsets(ctx, name, nil, false)
	texts := map[stream.TopicPartition]string{}
	for tp, at := range stored {
		texts[tp] = at.Metadata
	}
	maps.DeleteFunc(stored, isNoOffset)
	return elected.Group{Members: len(g.Members), Offers: g.offers, Offsets: stored, Metadata: texts}, err
}

func (c electedCluster) QueueGroups(ctx context.Context) (names []string, err error) {
	groups, err := c.conn.listGroups(ctx)
	for _, g := range groups {
		if g.ProtocolType == electionProtocolType {
			names = append(names, g.Group)
		}
	}
	return names, err
}

// CheckAllGroups asks for a group with a random name, which only a right on all groups covers. Kafka has no request for that right, and
// without it leaves groups out of its list in silence.
func (c electedCluster) CheckAllGroups(ctx context.Context) error {
	_, err := c.conn.committed(ctx, rand.Text()+".runnel-probe", nil, false)
	return err
}

func (c electedCluster) GroupPositions(ctx context.Context, tps []stream.TopicPartition) (map[stream.TopicPartition]int64, error) {
	groups, err := c.conn.listGroups(ctx)
	if err != nil {
		return nil, err
	}
	lowest := map[stream.TopicPartition]int64{}
	for _, g := range groups {
		if g.ProtocolType == electionProtocolType { // its offsets are reports, or those of the consumer group that it once was
			continue
		}
		positions, err := c.positionsOf(ctx, g, tps)
		if err != nil {
			return nil, fmt.Errorf("the group %q: %w", g.Group, err)
		}
		for tp, offset := range positions {
			if known, ok := lowest[tp]; !ok || offset < known {
				lowest[tp] = offset
			}
		}
	}
	return lowest, nil
}

// positionsOf returns the first offset that a group needs in each of a topic's partitions that it reads.
func (c electedCluster) positionsOf(
	ctx context.Context, g kmsg.ListGroupsResponseGroup, tps []stream.TopicPartition,
) (map[stream.TopicPartition]int64, error) {
	positions := map[stream.TopicPartition]int64{}
	isShareGroup := strings.EqualFold(g.GroupType, "share")
	if isShareGroup {
		stored, err := c.conn.sharePositions(ctx, g.Group)
		if err != nil && !errors.Is(err, kafka.ErrUnknownGroup) {
			return nil, err
		}
		for _, tp := range tps {
			if at, ok := stored[tp]; at.err != nil {
				return nil, at.err
			} else if ok {
				positions[tp] = max(at.start, 0)
			}
		}
	} else {
		committed, err := c.conn.committed(ctx, g.Group, tps, false)
		if err != nil {
			return nil, err
		}
		for tp, at := range committed {
			positions[tp] = at.Offset
		}
	}

	// A group that subscribes reads the whole topic. Some clients commit nothing for a partition until they have read a record there.
	if len(positions) > 0 && (isShareGroup || g.ProtocolType == group.ConsumerProtocol) {
		for _, tp := range tps {
			if _, ok := positions[tp]; !ok {
				positions[tp] = 0
			}
		}
	}
	return positions, nil
}

func (c electedCluster) NewFetcher(onProgress func()) (elected.Fetcher, error) {
	conn, err := c.newConn(kgo.Dialer(func(ctx context.Context, network, address string) (net.Conn, error) {
		return c.dialWithProgress(ctx, network, address, onProgress)
	}))
	return electedFetcher{c.clusterClient, conn}, err
}

// electedFetchBytes limits a response to a keeper.
const electedFetchBytes = 4 << 20

type electedFetcher struct {
	client *clusterClient
	*conn
}

func (f electedFetcher) Fetch(
	ctx context.Context, leader int32, iso stream.Isolation, wait time.Duration, cursors ...*elected.Cursor,
) {
	parts := make([]*partitionFetch, len(cursors))
	for i, c := range cursors {
		parts[i] = &partitionFetch{
			tp: c.TopicPartition, topicID: c.TopicID, offset: c.Offset,
			leaderEpoch: c.LeaderEpoch, batchEpoch: c.Epoch, newLeader: !c.IsVerified,
		}
		if leader < 0 {
			parts[i].err = codeError(kerr.LeaderNotAvailable.Code, c.TopicPartition, nil)
		}
	}
	if leader >= 0 {
		f.fetchVerified(ctx, leader, fetchOptions{isCommittedOnly: iso == stream.ReadCommitted, wait: wait}, parts)
	}

	for i, p := range parts {
		c := cursors[i]
		c.Offset = p.offset
		c.Epoch = p.batchEpoch
		c.IsVerified = p.err == nil
		c.Err = p.err
		c.LogEnd = p.highWatermark
		c.Records = make([]stream.Record, len(p.records))
		c.TxnProducers = make([]int64, len(p.records))
		for n, r := range p.records {
			c.Records[n] = toRecord(r)
			c.TxnProducers[n] = kafka.NoProducer
			if r.Attrs.IsTransactional() {
				c.TxnProducers[n] = r.ProducerID
			}
		}
		if lost, ok := errors.AsType[*truncation](p.err); ok {
			c.LostFrom = &lost.end
		}
	}
}

func (f electedFetcher) fetchVerified(ctx context.Context, leader int32, o fetchOptions, parts []*partitionFetch) {
	o.minBytes = 1
	o.maxBytes = electedFetchBytes
	verified := findTruncations(ctx, f.Broker(int(leader)), parts)
	if len(verified) < len(parts) {
		o.wait = 0
	}
	if len(verified) > 0 {
		f.client.fetch(ctx, f.conn, leader, o, verified...)
	}
	if errors.Is(parts[0].err, errConnect) {
		_, _ = f.brokers(ctx) // the broker may have a new address
	}
}
