package wire

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/runnelmq/runnel/group"
	"github.com/runnelmq/runnel/internal/broker"
	"github.com/runnelmq/runnel/log"
	"github.com/runnelmq/runnel/txn"
)

// topicSetting is one of Kafka's topic settings, or the engine's own.
type topicSetting struct {
	kind     kmsg.ConfigType
	standard string // the engine's default
	atBroker string // the name of that default among the broker's settings, if it has one
	// inert validates a setting that is stored and has no effect. It is nil for those that the engine implements.
	inert func(value string) bool
}

// home returns the map of spec that holds the setting.
func (s topicSetting) home(spec *broker.TopicSpec) map[string]string {
	if s.inert != nil {
		return spec.Inert
	}
	return spec.Config
}

const (
	maxSetting = 4096 // bytes of a value
	maxLong    = "9223372036854775807"

	aBool   = kmsg.ConfigTypeBoolean
	aDouble = kmsg.ConfigTypeDouble
	aList   = kmsg.ConfigTypeList
	aLong   = kmsg.ConfigTypeLong
	aString = kmsg.ConfigTypeString
	anInt   = kmsg.ConfigTypeInt
)

var topicSettings = map[string]topicSetting{
	"cleanup.policy":            {aList, "delete", "log.cleanup.policy", nil},
	"delete.retention.ms":       {aLong, "86400000", "log.cleaner.delete.retention.ms", nil},
	"index.interval.bytes":      {anInt, "4096", "log.index.interval.bytes", nil},
	"max.compaction.lag.ms":     {aLong, maxLong, "log.cleaner.max.compaction.lag.ms", nil},
	"max.message.bytes":         {anInt, fmt.Sprint(broker.DefaultMaxMessageBytes), "message.max.bytes", nil},
	"message.timestamp.type":    {aString, "CreateTime", "log.message.timestamp.type", nil},
	"min.cleanable.dirty.ratio": {aDouble, "0.5", "log.cleaner.min.cleanable.ratio", nil},
	"min.compaction.lag.ms":     {aLong, "0", "log.cleaner.min.compaction.lag.ms", nil},
	"retention.bytes":           {aLong, "-1", "log.retention.bytes", nil},
	"retention.ms":              {aLong, "-1", "log.retention.ms", nil},
	"segment.bytes":             {anInt, fmt.Sprint(log.DefaultSegmentBytes), "log.segment.bytes", nil},
	"segment.index.bytes":       {anInt, fmt.Sprint(log.DefaultIndexBytes), "log.index.size.max.bytes", nil},
	"segment.ms":                {aLong, fmt.Sprint(log.DefaultSegmentAge.Milliseconds()), "log.roll.ms", nil},

	broker.DeleteFinished:  {aBool, "false", "", nil},
	broker.MaxBacklogBytes: {aLong, "", "", nil},

	"compression.gzip.level": {anInt, "-1", "compression.gzip.level", numberIn(-1, 9)},
	"compression.lz4.level":  {anInt, "9", "compression.lz4.level", numberIn(1, 17)},
	"compression.type":       {aString, "producer", "compression.type", isCodec},
	"compression.zstd.level": {anInt, "3", "compression.zstd.level", numberIn(-131072, 22)},
	"file.delete.delay.ms":   {aLong, "60000", "log.segment.delete.delay.ms", numberFrom(0)},
	"flush.messages":         {aLong, maxLong, "log.flush.interval.messages", numberFrom(1)},
	"flush.ms":               {aLong, maxLong, "log.flush.interval.ms", numberFrom(0)},
	"local.retention.bytes":  {aLong, "-2", "log.local.retention.bytes", numberFrom(-2)},
	"local.retention.ms":     {aLong, "-2", "log.local.retention.ms", numberFrom(-2)},
	"min.insync.replicas":    {anInt, "1", "min.insync.replicas", numberIn(1, math.MaxInt32)},
	"preallocate":            {aBool, "false", "log.preallocate", isBool},
	"segment.jitter.ms":      {aLong, "0", "log.roll.jitter.ms", numberFrom(0)},

	"errors.deadletterqueue.group.enable": {aBool, "false", "", isBool},
	"max.decompressed.message.bytes":      {anInt, "2147483639", "max.decompressed.message.bytes", numberIn(1, 2147483639)},
	"remote.copy.lag.bytes":               {aLong, "-1", "log.remote.copy.lag.bytes", numberFrom(-1)},
	"remote.copy.lag.ms":                  {aLong, "0", "log.remote.copy.lag.ms", numberFrom(-1)},

	"follower.replication.throttled.replicas": {aList, "", "", isReplicaList},
	"leader.replication.throttled.replicas":   {aList, "", "", isReplicaList},
	"message.downconversion.enable":           {aBool, "true", "", isBool},
	"message.format.version":                  {aString, "3.0-IV1", "", matches(`\d+(\.\d+)+(-IV\d+)?`)},
	"message.timestamp.after.max.ms":          {aLong, maxLong, "log.message.timestamp.after.max.ms", numberFrom(0)},
	"message.timestamp.before.max.ms":         {aLong, maxLong, "log.message.timestamp.before.max.ms", numberFrom(0)},
	"message.timestamp.difference.max.ms":     {aLong, maxLong, "", numberFrom(0)},
	"remote.log.copy.disable":                 {aBool, "false", "", isBool},
	"remote.log.delete.on.disable":            {aBool, "false", "", isBool},
	"remote.storage.enable":                   {aBool, "false", "", isBool},
	"unclean.leader.election.enable":          {aBool, "false", "unclean.leader.election.enable", isBool},
}

var (
	isBool        = matches(`(?i)true|false`)
	isCodec       = matches(`producer|uncompressed|gzip|snappy|lz4|zstd`)
	isReplicaList = matches(`|\*|\d+:\d+( *, *\d+:\d+)*`)
)

func matches(pattern string) func(string) bool {
	return regexp.MustCompile("^(?:" + pattern + ")$").MatchString
}

func numberFrom(least int64) func(string) bool { return numberIn(least, math.MaxInt64) }

func numberIn(least, most int64) func(string) bool {
	return func(v string) bool {
		n, err := strconv.ParseInt(v, 10, 64)
		return err == nil && n >= least && n <= most
	}
}

// nearestSupported returns the nearest value that the engine supports, if Kafka accepts v and the engine does not. It returns any
// other v unchanged.
func nearestSupported(name, v string) string {
	n, err := strconv.ParseInt(v, 10, 64)
	switch {
	case err != nil || n > math.MaxInt32:
		return v
	case name == "max.message.bytes" && n >= 0:
		n = min(max(n, 100), 1<<30)
	case name == "segment.index.bytes" && n >= 4:
		n = min(max(n, 1<<10), 10*log.DefaultIndexBytes)
	case name == "segment.bytes" && n >= 14:
		n = min(max(n, broker.MinSegmentBytes), log.MaxSegmentBytes)
	case name == "retention.bytes":
		n = max(n, -1)
	}
	return strconv.FormatInt(n, 10)
}

// topicEntries lists all settings of a topic, by name.
func topicEntries(spec broker.TopicSpec) []configEntry {
	out := make([]configEntry, 0, len(topicSettings))
	for _, name := range slices.Sorted(maps.Keys(topicSettings)) {
		s := topicSettings[name]
		if name == broker.MaxBacklogBytes && spec.Config[name] == "" { // a client may copy the settings to a server that lacks this one
			continue
		}
		if name == "segment.bytes" {
			s.standard = strconv.FormatInt(spec.DefaultSegmentBytes(), 10)
		}
		if name == "segment.ms" {
			s.standard = cmp.Or(spec.FittedSegmentMillis(), s.standard)
		}
		standard := configSynonym{Name: s.atBroker, Value: &s.standard, Source: kmsg.ConfigSourceDefaultConfig}
		e := configEntry{Name: name, Value: standard.Value, IsDefault: true, Source: standard.Source, ConfigType: s.kind}
		if v, set := s.home(&spec)[name]; set {
			e.Value = &v
			e.IsDefault = false
			e.Source = kmsg.ConfigSourceDynamicTopicConfig
			e.ConfigSynonyms = []configSynonym{{Name: name, Value: e.Value, Source: e.Source}}
		}
		if s.atBroker != "" {
			e.ConfigSynonyms = append(e.ConfigSynonyms, standard)
		}
		out = append(out, e)
	}
	return out
}

// brokerEntries lists the broker's settings, by name. None can be changed.
func (c *conn) brokerEntries() (out []configEntry) {
	source := kmsg.ConfigSourceDefaultConfig
	add := func(name string, kind kmsg.ConfigType, value any) {
		v := new(fmt.Sprint(value))
		out = append(out, configEntry{
			Name: name, Value: v, ReadOnly: true, IsDefault: source == kmsg.ConfigSourceDefaultConfig, Source: source,
			ConfigType: kind, ConfigSynonyms: []configSynonym{{Name: name, Value: v, Source: source}},
		})
	}
	for _, s := range topicSettings {
		if s.atBroker != "" {
			add(s.atBroker, s.kind, s.standard)
		}
	}
	add("default.replication.factor", anInt, 1)
	add("delete.topic.enable", aBool, true)
	add("group.consumer.assignors", aList, "uniform,range")
	add("group.consumer.max.size", anInt, maxGroupSize)
	add("group.consumer.migration.policy", aString, "bidirectional")
	add("group.coordinator.rebalance.protocols", aList, "classic,consumer")
	add("group.max.session.timeout.ms", anInt, group.MaxSessionTimeout.Milliseconds())
	add("group.max.size", anInt, maxGroupSize)
	add("group.min.session.timeout.ms", anInt, group.MinSessionTimeout.Milliseconds())
	add("offset.metadata.max.bytes", anInt, broker.MaxMetadata)
	add("transaction.max.timeout.ms", anInt, txn.MaxTimeout.Milliseconds())
	add("transactional.id.expiration.ms", anInt, txn.Expiry.Milliseconds())

	source = kmsg.ConfigSourceStaticBrokerConfig
	dir, _, _ := c.b.DiskSpace()
	add("auto.create.topics.enable", aBool, c.b.Catalog.AutoCreate() != nil)
	add("broker.id", anInt, nodeID)
	add("connections.max.idle.ms", aLong, c.o.IdleTimeout.Milliseconds())
	for _, bound := range []string{"", "min.", "max."} { // a group cannot have its own values
		add("group.consumer."+bound+"heartbeat.interval.ms", anInt, c.o.heartbeatInterval().Milliseconds())
		add("group.consumer."+bound+"session.timeout.ms", anInt, c.o.ConsumerSessionTimeout.Milliseconds())
	}
	add("group.initial.rebalance.delay.ms", anInt, c.o.InitialRebalanceDelay.Milliseconds())
	add("log.dirs", aString, dir)
	add("max.connections", anInt, c.o.MaxConnections)
	add("node.id", anInt, nodeID)
	add("num.partitions", anInt, c.defaultPartitions())
	add("runnel.ack.before.sync", aBool, c.o.AckBeforeSync)
	add("socket.request.max.bytes", anInt, c.o.MaxRequestBytes)
	slices.SortFunc(out, func(a, b configEntry) int { return strings.Compare(a.Name, b.Name) })
	return out
}
