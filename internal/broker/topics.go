package broker

import (
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/runnelmq/runnel/internal/base/chans"
	"github.com/runnelmq/runnel/internal/kafka"
	"github.com/runnelmq/runnel/internal/storage/meta"
	"github.com/runnelmq/runnel/internal/storage/vfs"
)

// MaxPartitions is the greatest number of partitions of one topic.
const MaxPartitions = 1_000_000

// Catalog holds the topics of a broker, and creates, changes and deletes them.
type Catalog struct {
	b *Broker
	// admin is held by calls that change topics, one at a time. Taken before topics.
	admin  chans.Mutex
	looks  throttle // of FollowWriterIfDue
	topics struct {
		sync.RWMutex
		byName      map[string]*Topic // exact names
		byLowerName map[string]*Topic
		byID        map[meta.TopicID]*Topic
		partitions  int          // of all topics
		changes     atomic.Int64 // raised after a change
	}
	watches topicWatches
}

// Topic is a topic from its creation to its deletion. A topic recreated under the same name is another Topic.
type Topic struct {
	b             *Broker
	info          meta.Topic // its Partitions, Config, Inert and Additions may be stale; see toMeta
	config        atomic.Pointer[topicConfig]
	inert         atomic.Pointer[map[string]string] // see TopicSpec.Inert
	deleted       atomic.Bool
	mayUseReserve atomic.Bool // see AllowReserve
	// isFound says that a read-only broker has derived it from its directories, and so lacks its metadata.
	isFound   bool
	additions atomic.Pointer[[]meta.Addition]

	partitions partitionTable
	bound      topicBound
}

// topicConfig holds a topic's settings, both as given and parsed.
type topicConfig struct {
	given map[string]string
	Config
}

// Name is the topic's name.
func (t *Topic) Name() string { return t.info.Name }

// ID distinguishes the topic from earlier and later topics of the same name.
func (t *Topic) ID() [16]byte { return t.info.ID }

// Config returns the settings that override the defaults, by Kafka's names. The caller must not change the map.
func (t *Topic) Config() map[string]string { return t.config.Load().given }

// Deleted reports whether the topic has been deleted.
func (t *Topic) Deleted() bool { return t.deleted.Load() }

// MaxMessageBytes is the topic's limit for a batch.
func (t *Topic) MaxMessageBytes() int { return t.config.Load().MaxMessageBytes }

// Compacted reports whether the topic keeps the last value of each key: then every record needs one.
func (t *Topic) Compacted() bool { return t.config.Load().Compact }

// DeletesFinished reports whether the records that all readers have finished are removed.
func (t *Topic) DeletesFinished() bool { return t.config.Load().DeleteFinished }

func (ct *Catalog) newTopic(info meta.Topic) (*Topic, error) {
	t := &Topic{b: ct.b, info: info}
	if err := t.storeConfig(info.Config); err != nil {
		return nil, err
	}
	t.additions.Store(&info.Additions)
	t.inert.Store(&info.Inert)
	t.grow(info.Partitions)
	return t, nil
}

// toMeta returns the stored form of the topic.
func (t *Topic) toMeta() meta.Topic {
	info := t.info
	info.Partitions = t.PartitionCount()
	info.Config, info.Inert = t.Config(), *t.inert.Load()
	info.Additions = *t.additions.Load()
	return info
}

// Topic returns the topic of that name, or an error that matches kafka.ErrUnknownTopic.
func (ct *Catalog) Topic(name string) (*Topic, error) {
	ct.topics.RLock()
	t := ct.topics.byName[name]
	ct.topics.RUnlock()
	if t == nil {
		return nil, unknownTopic(name)
	}
	return t, nil
}

// TopicByID returns the topic with this id, nil if there is none.
func (ct *Catalog) TopicByID(id meta.TopicID) *Topic {
	ct.topics.RLock()
	defer ct.topics.RUnlock()
	return ct.topics.byID[id]
}

// partition returns the partition with this id, nil if there is none.
func (ct *Catalog) partition(id meta.PartitionID) *Partition {
	if t := ct.TopicByID(id.Topic); t != nil {
		return t.Partition(id.Partition)
	}
	return nil
}

// Partition returns a partition, or an error that matches kafka.ErrUnknownTopic.
func (ct *Catalog) Partition(tp kafka.TopicPartition) (*Partition, error) {
	t, err := ct.Topic(tp.Topic)
	if err != nil {
		return nil, err
	}
	p := t.Partition(tp.Partition)
	if p == nil {
		return nil, fmt.Errorf("%w: %s, the topic has %d partitions", kafka.ErrUnknownTopic, tp, t.PartitionCount())
	}
	return p, nil
}

// Changes is a counter that rises whenever topics or partitions are created or deleted.
func (ct *Catalog) Changes() int64 { return ct.topics.changes.Load() }

func (ct *Catalog) notifyTopicChanged(name string) {
	ct.topics.changes.Add(1)
	ct.watches.notify(name)
	ct.b.queues.TopicChanged(name)
}

// Topics returns the named topics; without names, all topics by name.
func (ct *Catalog) Topics(names ...string) ([]*Topic, error) {
	if err := ct.b.beginCall(); err != nil {
		return nil, err
	}
	defer ct.b.endCall()
	if len(names) == 0 {
		return ct.sortedTopics(), nil
	}
	topics := make([]*Topic, len(names))
	for i, name := range names {
		t, err := ct.Topic(name)
		if err != nil {
			return nil, err
		}
		topics[i] = t
	}
	return topics, nil
}

func (ct *Catalog) sortedTopics() []*Topic {
	ct.topics.RLock()
	defer ct.topics.RUnlock()
	ts := make([]*Topic, 0, len(ct.topics.byName))
	for _, t := range ct.topics.byName {
		ts = append(ts, t)
	}
	slices.SortFunc(ts, compareTopics)
	return ts
}

func compareTopics(x, y *Topic) int { return strings.Compare(x.Name(), y.Name()) }

// CreateTopic durably creates a topic. Names are compared ignoring case.
func (ct *Catalog) CreateTopic(name string, partitions int, config map[string]string) error {
	_, err := ct.CreateTopicFrom(name, TopicSpec{Partitions: partitions, Config: config}, false)
	return err
}

// EnsureTopic creates a topic, or updates an existing one with the settings in set and the number of partitions, in one durable step.
// If partitions is 0, an existing topic keeps its number of partitions, and a new topic gets one partition. EnsureTopic returns the
// topic as it was before, or the zero value if it is new.
func (ct *Catalog) EnsureTopic(name string, partitions int, set map[string]string) (old meta.Topic, err error) {
	if err := ct.b.beginWriteCall(); err != nil {
		return old, err
	}
	defer ct.b.endCall()
	ct.admin.Lock()
	defer ct.admin.Unlock()
	t, err := ct.Topic(name)
	if err != nil {
		return old, ct.createTopic(name, TopicSpec{Partitions: max(partitions, 1), Config: set})
	}
	old = t.toMeta()
	partitions = cmp.Or(partitions, old.Partitions)
	if partitions < old.Partitions {
		return old, t.tooFewPartitions(partitions)
	}
	if err := checkPartitions(name, partitions); err != nil {
		return old, err
	}
	config, err := t.configWith(EnsuredSettings(set, old.Config), nil)
	if err != nil {
		return old, err
	}
	if partitions == old.Partitions && maps.Equal(config, old.Config) {
		return old, kafka.Certain(ct.b.meta.Err()) // a failed store may hold a change that t does not show
	}
	return old, ct.updateTopic(t, partitions, config)
}

// checkNewTopic returns why a topic cannot be created; Catalog.admin is held.
func (ct *Catalog) checkNewTopic(name string, s TopicSpec) error {
	if err := kafka.CheckTopicName(name); err != nil {
		return err
	}
	if err := checkPartitions(name, s.Partitions); err != nil {
		return err
	}
	if t := ct.topicIgnoringCase(name); t != nil {
		return fmt.Errorf("%w: %q", kafka.ErrTopicExists, t.info.Name)
	}
	if _, err := ParseConfig(s.Config); err != nil {
		return fmt.Errorf("topic %s: %w", name, err)
	}
	return ct.checkBound(name, s.Config)
}

// createTopic validates a new topic, stores it durably and registers it. Catalog.admin is held.
func (ct *Catalog) createTopic(name string, s TopicSpec) error {
	if err := ct.checkNewTopic(name, s); err != nil {
		return err
	}
	// The new topic overwrites the entry under its name, so an earlier deletion must have its own key by then.
	earlier := ct.b.cleanup.named(name)
	if err := ct.b.cleanup.recordDeletions(earlier); err != nil {
		return kafka.Certain(err)
	}
	info := meta.Topic{Name: name, Partitions: s.Partitions, Config: s.Config, Inert: s.Inert, State: meta.Live}
	config, _ := ParseConfig(s.Config) // it has been checked
	info.FitsSegments = config.LimitsBytes()
	info.BeganEmpty = true
	info.FitsAge = config.asksForAge()
	if _, err := rand.Read(info.ID[:]); err != nil {
		return err
	}
	if err := ct.b.meta.ExemptTopic(info.ID); err != nil {
		return asDefiniteFailure(err)
	}
	if err := ct.b.meta.PutTopic(info); err != nil {
		return err
	}
	if err := ct.addTopic(info); err != nil {
		return err
	}
	for _, d := range earlier {
		_ = ct.b.cleanup.finishDeletion(d) // a failure is reported and retried
	}
	return nil
}

// addTopic registers a topic that is already stored in meta.
func (ct *Catalog) addTopic(info meta.Topic) error {
	t, err := ct.newTopic(info)
	if err != nil {
		return err
	}
	ct.register(t)
	ct.notifyTopicChanged(t.Name())
	ct.b.cleaner.wakeFor(t)
	return nil
}

// register makes a topic known by its name and its id.
func (ct *Catalog) register(t *Topic) {
	ct.topics.Lock()
	defer ct.topics.Unlock()
	ct.topics.byName[t.Name()] = t
	ct.topics.byLowerName[strings.ToLower(t.Name())] = t
	ct.topics.byID[t.ID()] = t
	ct.topics.partitions += t.PartitionCount()
}

// unregister undoes register.
func (ct *Catalog) unregister(t *Topic) {
	ct.topics.Lock()
	defer ct.topics.Unlock()
	delete(ct.topics.byName, t.Name())
	delete(ct.topics.byLowerName, strings.ToLower(t.Name()))
	delete(ct.topics.byID, t.ID())
	ct.topics.partitions -= t.PartitionCount()
}

// growTopic gives a registered topic total partitions, which are already stored in meta.
func (ct *Catalog) growTopic(t *Topic, total int) {
	ct.topics.Lock()
	ct.topics.partitions += total - t.PartitionCount()
	t.grow(total)
	ct.topics.Unlock()
	ct.notifyTopicChanged(t.Name())
}

// CheckPartitionCount returns kafka.ErrInvalidPartitions, with the limit, unless a topic can have n partitions.
func CheckPartitionCount(n int) error {
	if n < 1 || n > MaxPartitions {
		return fmt.Errorf("%w: %d, a topic has 1 to %d", kafka.ErrInvalidPartitions, n, MaxPartitions)
	}
	return nil
}

// checkPartitions validates a partition count. The last partition's directory name must not be too long.
func checkPartitions(topic string, n int) error {
	if err := CheckPartitionCount(n); err != nil {
		return err
	}
	last := kafka.TopicPartition{Topic: topic, Partition: int32(n - 1)}
	if dir := last.String(); vfs.FitName(dir, "") != dir {
		return fmt.Errorf("%w: %d, the topic's name is too long for so many", kafka.ErrInvalidPartitions, n)
	}
	return nil
}

// changeTopic calls fn with the named topic, and excludes other topic changes meanwhile.
func (ct *Catalog) changeTopic(name string, fn func(t *Topic) error) error {
	if err := ct.b.beginWriteCall(); err != nil {
		return err
	}
	defer ct.b.endCall()
	ct.admin.Lock()
	defer ct.admin.Unlock()
	t, err := ct.Topic(name)
	if err != nil {
		return err
	}
	return fn(t)
}

// AddPartitions raises the number of a topic's partitions to total, durably.
func (ct *Catalog) AddPartitions(name string, total int) error {
	return ct.changeTopic(name, func(t *Topic) error { return ct.addPartitions(t, total) })
}

func (ct *Catalog) addPartitions(t *Topic, total int) error {
	if total <= t.PartitionCount() {
		return t.tooFewPartitions(total)
	}
	if err := checkPartitions(t.Name(), total); err != nil {
		return err
	}
	return ct.updateTopic(t, total, t.Config())
}

func (t *Topic) tooFewPartitions(requested int) error {
	return fmt.Errorf("%w: topic %s has %d partitions, %d requested",
		kafka.ErrInvalidPartitions, t.Name(), t.PartitionCount(), requested)
}

// updateTopic stores and applies a valid partition count and valid settings; Catalog.admin is held.
func (ct *Catalog) updateTopic(t *Topic, partitions int, config map[string]string) error {
	return ct.applySpec(t, TopicSpec{Partitions: partitions, Config: config, Inert: *t.inert.Load()})
}

// applySpec stores and applies a valid TopicSpec, including its inert settings. Catalog.admin is held.
func (ct *Catalog) applySpec(t *Topic, s TopicSpec) error {
	info := t.toMeta()
	if s.Partitions > info.Partitions {
		info.Additions = append(slices.Clip(info.Additions), meta.Addition{From: info.Partitions, Time: ct.b.clock.millis()})
	}
	info.Partitions = s.Partitions
	info.Config = s.Config
	info.Inert = s.Inert
	if err := ct.b.meta.PutTopic(info); err != nil {
		return err
	}
	t.inert.Store(&s.Inert)
	t.additions.Store(&info.Additions)
	if err := t.configure(s.Config); err != nil {
		return err
	}
	if s.Partitions > t.PartitionCount() {
		ct.growTopic(t, s.Partitions)
	}
	ct.b.cleaner.wakeFor(t)
	return nil
}

// loadTopics reads the topics, finishes deletions and sets aside directories that belong to no topic.
func (ct *Catalog) loadTopics() error {
	infos, err := ct.b.meta.Topics()
	if err != nil {
		return err
	}
	if err := ct.setTopics(infos); err != nil {
		return err
	}
	ct.b.cleanup.findStoredPartitions()
	ct.b.cleanup.start()
	if ct.b.Cleans() {
		ct.warnOfSuspended()
	}
	return nil
}

// warnOfSuspended names the topics in which DeleteFinished is Suspended, if there are any.
func (ct *Catalog) warnOfSuspended() {
	var names []string
	for _, t := range ct.sortedTopics() {
		if t.Config()[DeleteFinished] == Suspended {
			names = append(names, t.Name())
		}
	}
	if len(names) > 0 {
		ct.b.o.Logger.Warn("a repair has suspended DeleteFinished, since it may have lost a reader", "topics", names, "remedy",
			"once all groups and queues of a topic have run again, set "+DeleteFinished+" to true or false, "+
				"with Admin.AlterTopic or 'runnel topics alter --delete-finished'")
	}
}

// setTopics registers the topics that exist at open.
func (ct *Catalog) setTopics(infos []meta.Topic) error {
	ct.topics.byName = make(map[string]*Topic, len(infos))
	ct.topics.byLowerName = make(map[string]*Topic, len(infos))
	ct.topics.byID = make(map[meta.TopicID]*Topic, len(infos))
	for _, info := range infos {
		if info.State == meta.Deleting {
			ct.b.cleanup.add(&deletion{topic: info}) // written by an older version
			continue
		}
		t, err := ct.newTopic(info)
		if err != nil {
			return err
		}
		ct.register(t)
	}
	ct.topics.changes.Store(1) // topics loaded at open are older than any group's first member
	return nil
}

// parseDir is the inverse of TopicPartition.String. It returns the zero value for any other name.
func parseDir(name string) kafka.TopicPartition {
	i := strings.LastIndexByte(name, '-')
	if i < 0 {
		return kafka.TopicPartition{}
	}
	n, err := strconv.ParseInt(name[i+1:], 10, 32)
	if err != nil {
		return kafka.TopicPartition{}
	}
	tp := kafka.TopicPartition{Topic: name[:i], Partition: int32(n)}
	if tp.String() != name {
		return kafka.TopicPartition{}
	}
	return tp
}

// AlterTopic durably changes a topic's settings, which have Kafka's names. Those in set get the given values. Those in
// unset return to their defaults, and need not have been set. The change applies at once. All invalid settings are
// reported together, and then nothing changes.
func (ct *Catalog) AlterTopic(name string, set map[string]string, unset []string) error {
	return ct.changeTopic(name, func(t *Topic) error { return ct.alterTopic(t, set, unset) })
}

func (ct *Catalog) alterTopic(t *Topic, set map[string]string, unset []string) error {
	config, err := t.configWith(set, unset)
	if err != nil {
		return err
	}
	return ct.updateTopic(t, t.PartitionCount(), config)
}

// configWith returns a copy of the topic's settings with these changes, if the result is valid.
func (t *Topic) configWith(set map[string]string, unset []string) (map[string]string, error) {
	config := map[string]string{}
	maps.Copy(config, t.Config())
	maps.Copy(config, set)
	var errs []error
	for _, k := range unset {
		if _, both := set[k]; both {
			errs = append(errs, fmt.Errorf("%w: %s is both set and unset", kafka.ErrInvalidConfig, kafka.Printable(k)))
			continue
		}
		delete(config, k)
	}
	_, err := ParseConfig(config)
	if err := errors.Join(append(errs, err)...); err != nil {
		return nil, fmt.Errorf("topic %s: %w", t.Name(), err)
	}
	return config, t.b.Catalog.checkBound(t.Name(), config)
}

// configure applies settings to the topic and its open logs.
func (t *Topic) configure(given map[string]string) error {
	if maps.Equal(given, t.Config()) {
		return nil
	}
	if err := t.storeConfig(given); err != nil {
		return err
	}
	cfg := t.config.Load()
	for _, p := range t.loadedPartitions() {
		if f := p.handle.Load(); f != nil {
			f.l.Configure(t.b.logSettings(t, cfg))
		}
		p.clean.markPending()
	}
	t.outdateBound()
	return nil
}

// storeConfig parses settings and makes them the topic's current ones. It logs a warning if retention will keep more than the settings
// suggest.
func (t *Topic) storeConfig(given map[string]string) error {
	c, err := parseFitting(given, t.info.FitsSegments)
	if err != nil {
		return fmt.Errorf("topic %s: %w", t.Name(), err)
	}
	after := &topicConfig{given, c}
	before := t.config.Swap(after)
	if !t.b.Cleans() {
		return nil
	}
	c.WarnOfLargeSegments(t.b.o.Logger, t.Name())
	if age := t.newAdvice(before, after); age > 0 {
		WarnOfOldSegments(t.b.o.Logger, t.Name(), age)
	}
	if !c.Delete && (c.Retention >= 0 || c.RetentionBytes >= 0) {
		t.b.o.Logger.Warn("the topic's retention has no effect, since its cleanup.policy lacks delete", "topic", t.Name())
	}
	return nil
}

// Settings returns the settings in effect.
func (t *Topic) Settings() Config { return t.config.Load().Config }
