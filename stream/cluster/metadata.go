package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/stream"
)

// topicMetadata describes a topic. The zero value is a topic that does not exist.
type topicMetadata struct {
	id      [16]byte
	leaders []int32 // by partition; -1: there is none
	epochs  []int32 // of the leaders; -1: unknown
	inSync  []int   // how many replicas are in sync
}

// metadata holds existing topics by name.
type metadata map[string]topicMetadata

// check returns ErrUnknownTopic unless all partitions exist.
func (m metadata) check(tps ...stream.TopicPartition) error {
	for _, tp := range tps {
		if n := len(m[tp.Topic].leaders); n == 0 {
			return fmt.Errorf("%w: %s", kafka.ErrUnknownTopic, kafka.Printable(tp.Topic))
		} else if tp.Partition < 0 || int(tp.Partition) >= n {
			return fmt.Errorf("%w: %s, the topic has %d partitions", kafka.ErrUnknownTopic, tp, n)
		}
	}
	return nil
}

// leader returns a partition's leader, or -1.
func (m metadata) leader(tp stream.TopicPartition) int32 {
	if m.check(tp) != nil {
		return -1
	}
	return m[tp.Topic].leaders[tp.Partition]
}

func (m metadata) lacksLeader(tp stream.TopicPartition) bool { return m.leader(tp) < 0 }

// hasSpareReplica reports whether another replica could take over from a partition's leader.
func (m metadata) hasSpareReplica(tp stream.TopicPartition) bool {
	return m.check(tp) == nil && m[tp.Topic].inSync[tp.Partition] > 1
}

// partitions returns all partitions, by topic and number.
func (m metadata) partitions() (tps []stream.TopicPartition) {
	for _, name := range slices.Sorted(maps.Keys(m)) {
		for i := range m[name].leaders {
			tps = append(tps, partition(name, int32(i)))
		}
	}
	return tps
}

// readMetadata asks once for the named topics. With nil it asks for all but the internal ones.
func readMetadata(ctx context.Context, from kmsg.Requestor, names []string) (metadata, error) {
	req := kmsg.NewPtrMetadataRequest()
	m := metadata{}

	// Names that no topic can have are not sent. A request without names would ask for all topics.
	for _, name := range names {
		if name != "" && len(name) <= math.MaxUint8 {
			req.Topics = append(req.Topics, kmsg.MetadataRequestTopic{Topic: &name})
		}
	}

	if names != nil && req.Topics == nil {
		return m, nil
	}
	resp, err := req.RequestWith(ctx, from)
	if err != nil {
		return nil, requestError(err)
	}

	for _, t := range resp.Topics {
		name := orEmpty(t.Topic)
		err := codeError(t.ErrorCode, name, nil)
		internal := t.IsInternal || name == sequencesTopic
		if isAny(err, kafka.ErrUnknownTopic, kafka.ErrInvalidTopic) || (names == nil && internal) {
			continue
		}
		if err != nil {
			return nil, err
		}

		// A partition with an error counts as one without a leader, so that the others stay usable.
		leaders := slices.Repeat([]int32{-1}, len(t.Partitions))
		epochs := slices.Clone(leaders)
		inSync := make([]int, len(leaders))
		for _, p := range t.Partitions {
			if p.ErrorCode == 0 && p.Partition >= 0 && int(p.Partition) < len(leaders) {
				leaders[p.Partition] = p.Leader
				epochs[p.Partition] = p.LeaderEpoch
				inSync[p.Partition] = len(p.ISR)
			}
		}
		m[name] = topicMetadata{t.TopicID, leaders, epochs, inSync}
	}
	return m, nil
}

// metadata is readMetadata with retries.
func (c *conn) metadata(ctx context.Context, names []string) (m metadata, err error) {
	err = c.retry(ctx, func(ctx context.Context) (err error) {
		m, err = readMetadata(ctx, c, names)
		return err
	})
	if err == nil {
		err = c.confirmMissing(ctx, names, m)
	}
	return m, err
}

// confirmMissing double-checks the topics that existed earlier and are missing from m. It asks each topic's last known leader, and
// adds the topic to m if it still exists. Any broker may answer a metadata request, including one that has not heard of a new topic
// yet.
func (c *conn) confirmMissing(ctx context.Context, names []string, m metadata) error {
	if names == nil {
		for name := range c.leaders.Range {
			if name != sequencesTopic && !strings.HasPrefix(name.(string), "__") {
				names = append(names, name.(string))
			}
		}
	}

	for _, name := range names {
		leader, known := c.leaders.Load(name)
		if !known || m[name].leaders != nil {
			continue
		}
		switch second, _ := readMetadata(ctx, c.Broker(int(leader.(int32))), []string{name}); {
		case ctx.Err() != nil:
			return kafka.ContextError(ctx)
		case second[name].leaders != nil:
			m[name] = second[name]
		default:
			c.leaders.Delete(name)
		}
	}

	// Remember which broker to ask if one of these topics seems to be gone next time.
	for name, t := range m {
		if i := slices.IndexFunc(t.leaders, func(id int32) bool { return id >= 0 }); i >= 0 {
			c.leaders.Store(name, t.leaders[i])
		}
	}
	return nil
}

// lookup returns the metadata of partitions that must exist.
func (c *conn) lookup(ctx context.Context, tps ...stream.TopicPartition) (metadata, error) {
	m, err := c.metadata(ctx, topicsOf(tps))
	if err != nil {
		return nil, err
	}
	return m, m.check(tps...)
}

// resource is something that has settings.
type resource struct {
	kind kmsg.ConfigResourceType
	name string
}

func topicResource(name string) resource { return resource{kmsg.ConfigResourceTypeTopic, name} }

func brokerResource(id int32) resource {
	return resource{kmsg.ConfigResourceTypeBroker, strconv.Itoa(int(id))}
}

// readSettings asks once for all settings that are in effect, and those set on the topic or group itself.
func readSettings(ctx context.Context, from kmsg.Requestor, of resource) (all, own map[string]string, err error) {
	req := kmsg.NewPtrDescribeConfigsRequest()
	req.Resources = []kmsg.DescribeConfigsRequestResource{
		{ResourceType: of.kind, ResourceName: of.name},
	}
	resp, err := req.RequestWith(ctx, from)
	if err != nil {
		return nil, nil, requestError(err)
	}

	all, own = map[string]string{}, map[string]string{}
	for _, r := range resp.Resources {
		err = cmp.Or(err, codeError(r.ErrorCode, of.name, r.ErrorMessage))
		for _, e := range r.Configs {
			all[e.Name] = orEmpty(e.Value)
			if e.Source == kmsg.ConfigSourceDynamicTopicConfig || e.Source == kmsg.ConfigSourceGroupConfig {
				own[e.Name] = all[e.Name]
			}
		}
	}
	return all, own, err
}

// settings is readSettings with retries.
func (c *conn) settings(ctx context.Context, of resource) (all, own map[string]string, err error) {
	err = c.retry(ctx, func(ctx context.Context) (err error) {
		all, own, err = readSettings(ctx, c, of)
		return err
	})
	return all, own, err
}

// cachedTopic is what producers need to know about a topic. They use its limits to refuse a record before that record makes a whole
// batch fail.
type cachedTopic struct {
	topicMetadata
	maxBytes            int
	compacted           bool
	maxAhead, maxBehind int64         // of timestamps, in ms
	batchBytes          *atomic.Int64 // at most maxBytes; less once the broker has refused a batch for its size
	loaded              time.Time
	refreshing          atomic.Bool
	reloading           chans.Mutex
}

// lowerBatchBytes makes the client's later batches no larger than n bytes.
func (t *cachedTopic) lowerBatchBytes(n int) {
	for old := t.batchBytes.Load(); int64(n) < old && !t.batchBytes.CompareAndSwap(old, int64(n)); {
		old = t.batchBytes.Load()
	}
}

// cached returns a topic from the cache, or nil. An old entry is refreshed in the background.
func (c *clusterClient) cached(name string, now time.Time) *cachedTopic {
	v, ok := c.topics.Load(name)
	if !ok {
		return nil
	}
	t := v.(*cachedTopic)
	if now.Sub(t.loaded) > c.options.MetadataMaxAge && !t.refreshing.Swap(true) {
		go func() {
			if _, err := c.loadTopic(c.conn.Context(), name); err != nil {
				chans.Sleep(c.conn.Context(), c.options.MetadataMaxAge)
			}
			t.refreshing.Store(false)
		}()
	}
	return t
}

// topicAfter returns a cache entry other than stale, and loads the topic if needed. stale may be nil. Partitions that fail together
// share one request.
func (c *clusterClient) topicAfter(ctx context.Context, name string, stale *cachedTopic) (*cachedTopic, error) {
	if stale != nil {
		if err := stale.reloading.LockWithin(ctx); err != nil {
			return nil, err
		}
		defer stale.reloading.Unlock()
	}

	if t := c.cached(name, time.Now()); t != nil && t != stale {
		return t, nil
	}
	return c.loadTopic(ctx, name)
}

// loadTopic reads a topic's leaders and limits from the cluster, and caches them. A limit that cannot be read does not
// apply here; the broker still enforces it.
func (c *clusterClient) loadTopic(ctx context.Context, name string) (*cachedTopic, error) {
	changes := c.topicChanges.Load()
	m, err := c.conn.lookup(ctx, partition(name, 0))
	if errors.Is(err, kafka.ErrUnknownTopic) {
		c.topics.Delete(name)
	}
	if err != nil {
		return nil, err
	}

	all, _, err := c.conn.settings(ctx, topicResource(name))
	if err != nil && !errors.Is(err, ErrAccessDenied) { // the right to write does not include DescribeConfigs
		return nil, err
	}

	// A batch must also fit into one segment, so segment.bytes limits it too.
	limit := func(name string) int64 {
		if n, err := strconv.ParseInt(all[name], 10, 64); err == nil {
			return n
		}
		return math.MaxInt64
	}

	t := &cachedTopic{
		topicMetadata: m[name], maxBytes: int(min(limit("max.message.bytes"), limit("segment.bytes"), math.MaxInt32)),
		compacted: strings.Contains(all["cleanup.policy"], "compact"), loaded: time.Now(),
		maxAhead: math.MaxInt64, maxBehind: math.MaxInt64, reloading: make(chans.Mutex, 1),
	}

	// With LogAppendTime the broker replaces the timestamps, and does not check them. Kafka 3.5 has one limit for both
	// directions, which later versions of Kafka 3 apply where the other two are not set.
	if all["message.timestamp.type"] != "LogAppendTime" {
		orOlder := func(name string) int64 {
			if n := limit(name); n != math.MaxInt64 {
				return n
			}
			return limit("message.timestamp.difference.max.ms")
		}
		t.maxAhead = orOlder(maxAheadSetting)
		t.maxBehind = orOlder("message.timestamp.before.max.ms")
	}

	// A batch size that was lowered after a refusal stays in effect until the topic's id or its visible limit changes.
	t.batchBytes = new(atomic.Int64)
	t.batchBytes.Store(int64(t.maxBytes))
	if v, ok := c.topics.Load(name); ok {
		if old := v.(*cachedTopic); old.id == t.id && old.maxBytes == t.maxBytes {
			t.batchBytes = old.batchBytes
		}
	}

	c.topics.Store(name, t)
	if c.topicChanges.Load() != changes { // t may predate the change
		c.topics.Delete(name)
	}
	return t, nil
}

// topicChanged makes this client's producers and consumers look at a topic again.
func (c *clusterClient) topicChanged(name string) {
	c.topicChanges.Add(1)
	c.topics.Delete(name)
}

func partition(topic string, n int32) stream.TopicPartition {
	return stream.TopicPartition{Topic: topic, Partition: n}
}

// byTopic groups partitions as Kafka's requests do. Each topic's numbers are sorted, without repeats.
func byTopic(tps []stream.TopicPartition) map[string][]int32 {
	m := map[string][]int32{}
	for _, tp := range slices.Compact(slices.SortedFunc(slices.Values(tps), stream.TopicPartition.Compare)) {
		m[tp.Topic] = append(m[tp.Topic], tp.Partition)
	}
	return m
}

// topicsOf returns the distinct topics of tps. It never returns nil, which would mean all topics.
func topicsOf(tps []stream.TopicPartition) []string {
	return slices.AppendSeq([]string{}, maps.Keys(byTopic(tps)))
}

// partitionsOf returns the keys of m in order.
func partitionsOf[V any](m map[stream.TopicPartition]V) []stream.TopicPartition {
	return slices.SortedFunc(maps.Keys(m), stream.TopicPartition.Compare)
}
